//! Keeps confirmed events in `outbox_confirmed` for a while, so that the relay can publish them again if the broker
//! loses them.

use std::time::Duration;

use outbox_core::{
    error::StoreError,
    store::{ConfirmedRow, Lease},
};
use sea_orm::Statement;
use uuid::Uuid;

use super::reinsert::{Origin, ReturningRow, reinsert};
use crate::{
    SeaOrm,
    db::{
        dialect::{Items, MESSAGE, OutboxKey, message_of, sql},
        system_transaction::SystemTransaction,
        tables::Table,
    },
};

const KEEP: &str = "keep confirmed events";
const PRUNE: &str = "delete events that were kept for long enough";
const FIND: &str = "look for confirmed events";
const RETURN: &str = "return lost events to the outbox";

/// Moves confirmed rows from the outbox to `outbox_confirmed`. Returns how many rows were moved.
pub(super) async fn keep(
    store: &SeaOrm,
    target: &str,
    confirmed: &[ConfirmedRow],
) -> Result<u64, StoreError> {
    let table = store.outbox(target, KEEP)?;
    let mut rows: Vec<&ConfirmedRow> = confirmed.iter().collect();
    // A row that is listed twice would be copied twice and deleted once.
    rows.sort_by_key(|row| row.seq);
    rows.dedup_by_key(|row| row.seq);
    let mut moved = 0;
    for chunk in rows.chunks(store.dialect().max_rows_per_move()) {
        let copy = copy(store, table, target, chunk);
        if store.dialect().inserts_deleted_rows() {
            moved += store.execute(KEEP, copy).await?.rows_affected();
            continue;
        }
        let tx = SystemTransaction::begin(store, KEEP).await?;
        let copied = tx.execute(copy).await?;
        let keys: Vec<_> = chunk
            .iter()
            .map(|row| OutboxKey {
                seq: row.seq,
                message_id: row.id,
            })
            .collect();
        let deleted = tx
            .execute(store.dialect().delete_outbox_rows(table, &keys))
            .await?;
        // Another relay can already have deleted some rows of the chunk. So the check expects only that as many rows
        // were deleted as were copied.
        tx.all_moved(copied, copied, deleted)
            .await?
            .commit()
            .await?;
        moved += copied;
    }
    Ok(moved)
}

/// Returns the statement that copies `rows` from the outbox `table`, with their positions in the broker's stream.
/// If the database can, the statement also deletes them from the outbox.
fn copy(store: &SeaOrm, table: &Table, target: &str, rows: &[&ConfirmedRow]) -> Statement {
    let dialect = store.dialect();
    let first = rows.first().map(|row| row.seq);
    let last = rows.last().map(|row| row.seq);
    let rows = dialect.parameter_rows(
        "sent",
        &[
            (
                "seq",
                Items::Numbers(rows.iter().map(|row| row.seq).collect()),
            ),
            ("id", Items::Ids(rows.iter().map(|row| row.id).collect())),
            (
                "stream",
                Items::Texts(rows.iter().map(|row| row.stream.to_string()).collect()),
            ),
            (
                "stream_seq",
                Items::Numbers(rows.iter().map(|row| number(row.stream_seq)).collect()),
            ),
        ],
    );
    let insert = sql!(
        "INSERT INTO {store.tables().confirmed} (stream, stream_seq, seq, {MESSAGE}, occurred_at, service, confirmed_at, target)"
    );
    let message = message_of("t");
    let columns = sql!("sent.stream, sent.stream_seq, t.seq, {message}, t.occurred_at, t.service");
    let same = "t.seq = sent.seq AND t.message_id = sent.id";
    let now = store.now();
    if dialect.inserts_deleted_rows() {
        // As in `delete_outbox_rows`, the range makes the database use the index.
        let sql = sql!(
            "WITH moved AS (\
               DELETE FROM {table} AS t USING {rows} WHERE {same} AND t.seq BETWEEN ${first} AND ${last} RETURNING {columns}\
             ) {insert} SELECT moved.*, {now}, ${target} FROM moved"
        );
        return store.statement(sql);
    }
    let join = dialect.rows_first_join();
    let sql = sql!(
        "{insert} SELECT {columns}, {now}, ${target} FROM {rows} {join} {table} AS t ON {same}"
    );
    store.statement(sql)
}

fn number(sequence: u64) -> i64 {
    i64::try_from(sequence).unwrap_or(i64::MAX)
}

/// Deletes from `outbox_confirmed` up to `limit` events of the broker's `stream` that were confirmed more than `age`
/// ago. Returns how many were deleted.
///
/// The oldest events have the lowest `stream_seq`, so the query needs no index on the time.
pub(super) async fn prune(
    store: &SeaOrm,
    target: &str,
    stream: &str,
    age: Duration,
    limit: u32,
) -> Result<u64, StoreError> {
    let confirmed = &store.tables().confirmed;
    let of_stream = sql!("target = ${target} AND stream = ${stream}");
    let is_old = sql!("confirmed_at < {store.ago(age)}");
    let select = sql!(
        "SELECT MIN(stream_seq) AS first_seq, MAX(stream_seq) AS last_seq FROM (\
           SELECT stream_seq, confirmed_at FROM {confirmed} WHERE {of_stream} ORDER BY stream_seq LIMIT ${limit}\
         ) AS oldest WHERE {is_old}"
    );
    let range = store.fetch_one(PRUNE, store.statement(select), |row| {
        Ok(row
            .get::<Option<i64>>("first_seq")?
            .zip(row.get::<Option<i64>>("last_seq")?))
    });
    let Some((first, last)) = range.await?.flatten() else {
        return Ok(0);
    };
    let delete = sql!(
        "DELETE FROM {confirmed} WHERE {of_stream} AND stream_seq BETWEEN ${first} AND ${last} AND {is_old}"
    );
    Ok(store
        .execute(PRUNE, store.statement(delete))
        .await?
        .rows_affected())
}

/// Returns the broker's streams that have events in `outbox_confirmed`. One index lookup per stream is cheaper than
/// `DISTINCT` over all events.
pub(super) async fn streams(store: &SeaOrm, target: &str) -> Result<Vec<String>, StoreError> {
    let mut streams: Vec<String> = Vec::new();
    loop {
        let last = streams.last().cloned().unwrap_or_default();
        let select = sql!(
            "SELECT MIN(stream) AS stream FROM {store.tables().confirmed} WHERE target = ${target} AND stream > ${last}"
        );
        let statement = store.statement(select);
        let found = store
            .fetch_one(FIND, statement, |row| row.get("stream"))
            .await?;
        match found.flatten() {
            Some(next) => streams.push(next),
            None => return Ok(streams),
        }
    }
}

/// Returns the last event of `stream` in `outbox_confirmed` whose position in that stream is at most `up_to`. The
/// result has the position and the message id.
pub(super) async fn last(
    store: &SeaOrm,
    target: &str,
    stream: &str,
    up_to: u64,
) -> Result<Option<(u64, Uuid)>, StoreError> {
    let sql = sql!(
        "SELECT stream_seq, message_id FROM {store.tables().confirmed} \
         WHERE target = ${target} AND stream = ${stream} AND stream_seq <= ${up_to} \
         ORDER BY stream_seq DESC LIMIT 1"
    );
    store
        .fetch_one(FIND, store.statement(sql), |row| {
            Ok((row.get("stream_seq")?, row.get("message_id")?))
        })
        .await
}

/// Moves up to `limit` events from `outbox_confirmed` back to the outbox, beginning at the position `from` in the
/// broker's `stream`. Returns the id and that position of each moved event.
pub(super) async fn return_to_outbox(
    store: &SeaOrm,
    lease: &Lease,
    stream: &str,
    from: u64,
    limit: u32,
) -> Result<Vec<(Uuid, u64)>, StoreError> {
    let confirmed = &store.tables().confirmed;
    let sql = sql!(
        "SELECT id, seq, message_id, stream_seq FROM {confirmed} \
         WHERE target = ${lease.target} AND stream = ${stream} AND stream_seq >= ${from} ORDER BY stream_seq LIMIT ${limit}"
    );
    let rows = store
        .fetch(RETURN, store.statement(sql), |row| {
            let returning = ReturningRow {
                id: row.get("id")?,
                old_seq: row.get("seq")?,
            };
            Ok((
                returning,
                (
                    row.get::<Uuid>("message_id")?,
                    row.get::<u64>("stream_seq")?,
                ),
            ))
        })
        .await?;
    let (rows, events): (Vec<_>, Vec<_>) = rows.into_iter().unzip();
    let columns = sql!("{MESSAGE}, occurred_at, service");
    let origin = Origin {
        table: confirmed,
        values: columns.clone(),
        columns,
        order: "stream_seq",
        scheduled: Vec::new(),
    };
    reinsert(store, RETURN, lease, &origin, &rows).await?;
    Ok(events)
}
