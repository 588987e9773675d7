//! Writes events in the publisher's transaction. An event goes into the outbox, or into the held table if it has a delay.

use outbox_core::{
    error::{StoreError, StoreErrorKind},
    failpoint::Failpoint,
    store::{OutboxRecord, OutboxRow, SqlStatement},
};
use sea_orm::{DbErr, Statement};

use super::{
    cancellation,
    open_check::{check_open, write_failed},
    owners::Owners,
};
use crate::{
    SeaOrm,
    db::{
        clock::duration_micros,
        dialect::{Column, Fragment, Items, Query, exported, sql},
        error::{failed, refused},
        packet::PacketLimit,
        rows::{SqlRow, read_all},
    },
};

const INSERT: &str = "write to the outbox";

/// The bytes by which an event must stay below the server's packet limit. Later statements for the event are larger,
/// because a queue adds headers, and a dead letter adds two errors.
const HEADROOM: usize = 16 << 10;

/// Works like [`insert_for`], in one of outbox's own transactions.
pub(crate) async fn insert(
    store: &SeaOrm,
    tx: &dyn Query,
    target: &str,
    records: &[OutboxRecord],
) -> Result<(), StoreError> {
    insert_for(store, tx, &Owners::None, target, records).await
}

/// Writes `records` for `target`. If one record is not valid, nothing is written.
///
/// The statement time-out applies to each INSERT, so it does not limit the number of records.
pub(super) async fn insert_for(
    store: &SeaOrm,
    tx: &dyn Query,
    owners: &Owners<'_>,
    target: &str,
    records: &[OutboxRecord],
) -> Result<(), StoreError> {
    let dialect = store.dialect();
    let table = store.outbox(target, INSERT)?;
    for record in records {
        check(record)?;
    }
    let (scheduled, immediate): (Vec<_>, Vec<_>) =
        records.iter().partition(|record| record.delay.is_some());
    write(store, tx, &immediate, |rows| {
        let insert = dialect.insert(table, &message(store, rows), rows.len());
        owners.insert(
            store,
            tx,
            table,
            rows,
            store.connections.always_tagged(insert),
        )
    })
    .await?;
    write(store, tx, &scheduled, |rows| {
        tx.run(insert_scheduled(store, target, rows, 1))
    })
    .await?;
    Ok(())
}

/// Writes an event without a delay. Returns the event's row if the INSERT can return its `seq`, so that a relay in this
/// process need not read the row.
pub(super) async fn insert_returning(
    store: &SeaOrm,
    tx: &dyn Query,
    owners: &Owners<'_>,
    target: &str,
    record: &OutboxRecord,
) -> Result<Option<OutboxRow>, StoreError> {
    let dialect = store.dialect();
    let table = store.outbox(target, INSERT)?;
    // With logical replication, the relay receives each row anyway.
    let seq = dialect
        .inserted_seq(table)
        .filter(|_| !store.has_replication());
    let Some(seq) = seq else {
        insert_for(store, tx, owners, target, std::slice::from_ref(record)).await?;
        return Ok(None);
    };
    check(record)?;
    let mut statement = dialect.insert(table, &message(store, &[record]), 1);
    let now = store.now_micros().into_text();
    statement.sql += &format!(" RETURNING {seq} AS seq, {now} AS occurred_at");
    let written = tx.rows(store.connections.always_tagged(statement)).await;
    let mut rows = written
        .and_then(|rows| read_all(&rows, |row| inserted_row(record, row)))
        .map_err(|error| failed(INSERT, &error))?;
    Failpoint::after(|| format!("{INSERT}: INSERT")).passed();
    owners.note(table, &[record], 0, None);
    Ok(rows.pop().flatten())
}

/// Builds the row that the relay would read for `record`. `None` if the role may not read the sequence.
fn inserted_row(record: &OutboxRecord, returned: SqlRow<'_>) -> Result<Option<OutboxRow>, DbErr> {
    let Some(seq) = returned.get("seq")? else {
        return Ok(None);
    };
    Ok(Some(OutboxRow {
        seq,
        id: record.id,
        event_type: record.event_type.clone(),
        version: record.version.into(),
        subject: record.subject.clone(),
        key: record.key.clone().filter(|key| !key.is_empty()),
        headers: record.headers.clone(),
        payload: record.payload.clone(),
        occurred_at: returned.get("occurred_at")?,
        attempts: 0,
    }))
}

/// Writes a delayed event for one of its targets. `copies` is the number of the event's targets.
///
/// Returns the id of the row in the held table. For an event without a name, the id can be 0.
pub(super) async fn insert_copy(
    store: &SeaOrm,
    tx: &dyn Query,
    target: &str,
    record: &OutboxRecord,
    copies: usize,
) -> Result<i64, StoreError> {
    let written = write(store, tx, &[record], |rows| {
        tx.run(insert_scheduled(store, target, rows, copies))
    })
    .await?;
    if store.dialect().reports_inserted_id() {
        return Ok(written.map_or(0, |done| done.last_insert_id().cast_signed()));
    }
    // On this database, the id costs an extra query. Only `outbox_timer` needs the id, so an event without a name skips
    // the query.
    let Some(name) = &record.name else {
        return Ok(0);
    };
    let is_own = store.service.owns("service");
    // `+ 0` and `|| ''` change no value. They keep PostgreSQL from using the indexes on `id` and `target`, so it uses
    // the more selective index on `message_id`.
    let sql = sql!(
        "SELECT MAX(id + 0) AS id FROM {store.tables().held} \
         WHERE message_id = ${record.id} AND reason = 'scheduled' AND target || '' = ${target} \
         AND timer_name = ${name} AND {is_own}"
    );
    let found = tx.row(store.statement(sql)).await;
    let id = found.and_then(|row| row.map_or(Ok(0), |row| SqlRow(&row).get("id")));
    id.map_err(|error| failed(INSERT, &error))
}

/// Returns the statements with which the application writes an event without a name: one per target, after a statement that
/// fails outside a transaction, if the database has one.
pub(super) fn statements(
    store: &SeaOrm,
    targets: &[&str],
    record: &OutboxRecord,
) -> Result<Vec<SqlStatement>, StoreError> {
    store.check_connection(INSERT)?;
    check(record)?;
    let dialect = store.dialect();
    let statement = |target: &&str| {
        let outbox = store.outbox(target, INSERT)?;
        let (table, columns) = match record.delay {
            None => (outbox, message(store, &[record])),
            Some(_) => (
                &store.tables().held,
                scheduled_message(store, target, &[record], targets.len()),
            ),
        };
        let columns = columns
            .into_iter()
            .map(|column| exported::column(dialect.backend(), column));
        Ok(cancellation::following_statement(
            store,
            table,
            columns.collect(),
            record,
        ))
    };
    let table = match (record.delay, targets.first()) {
        (None, Some(target)) => store.outbox(target, INSERT)?,
        _ => &store.tables().held,
    };
    let requirement = dialect.require_transaction(table).map(|sql| {
        let values = Vec::new();
        Ok(SqlStatement { sql, values })
    });
    let inserts = targets.iter().map(statement);
    requirement.into_iter().chain(inserts).collect()
}

/// Returns the INSERT of delayed events into the held table.
fn insert_scheduled(
    store: &SeaOrm,
    target: &str,
    rows: &[&OutboxRecord],
    copies: usize,
) -> Statement {
    let columns = scheduled_message(store, target, rows, copies);
    let insert = store
        .dialect()
        .insert(&store.tables().held, &columns, rows.len());
    store.connections.always_tagged(insert)
}

/// Returns the columns of delayed events in the held table.
fn scheduled_message(
    store: &SeaOrm,
    target: &str,
    rows: &[&OutboxRecord],
    copies: usize,
) -> Vec<Column> {
    let mut columns = message(store, rows);
    let names = rows.iter().map(|row| row.name.clone().unwrap_or_default());
    columns.extend(schedule(store, target, rows));
    columns.push(Column::around(
        "timer_name",
        Items::Texts(names.collect()),
        |name| key_or_null(store, name),
    ));
    columns.push(Column::constant("copies", copies));
    columns
}

/// Returns the columns that the outbox and the held table have in common.
fn message(store: &SeaOrm, rows: &[&OutboxRecord]) -> Vec<Column> {
    let dialect = store.dialect();
    let text = |text: fn(&OutboxRecord) -> &str| {
        Items::Texts(rows.iter().map(|row| text(row).to_owned()).collect())
    };
    let versions = Items::Numbers(rows.iter().map(|row| row.version.into()).collect());
    vec![
        Column::new(
            "message_id",
            Items::Ids(rows.iter().map(|row| row.id).collect()),
        ),
        Column::new("event_type", text(|row| &row.event_type)),
        Column::around("event_version", versions, |version| {
            dialect.fail_outside_transaction(version)
        }),
        Column::new("subject", text(|row| &row.subject)),
        Column::around(
            "ordering_key",
            text(|row| row.key.as_deref().unwrap_or_default()),
            |key| key_or_null(store, key),
        ),
        Column::new("headers", text(|row| &row.headers)),
        Column::new(
            "payload",
            Items::Bytes(rows.iter().map(|row| row.payload.to_vec()).collect()),
        ),
        Column::constant("occurred_at", store.now()),
        Column::constant("service", store.service.literal()),
    ]
}

/// Converts `text` to an ordering key. `Items` cannot hold NULL, so an empty text stands for a missing key.
pub(super) fn key_or_null(store: &SeaOrm, text: &Fragment) -> Fragment {
    sql!("NULLIF({store.dialect().ordering_key(text)}, '')")
}

/// Returns the columns that make a held row a scheduled event.
fn schedule(store: &SeaOrm, target: &str, rows: &[&OutboxRecord]) -> [Column; 7] {
    let now = store.now();
    let delay = |row: &&OutboxRecord| duration_micros(row.delay.unwrap_or_default());
    let delays = Items::Numbers(rows.iter().map(delay).collect());
    [
        Column::new("target", Items::Texts(vec![target.to_owned(); rows.len()])),
        Column::constant("reason", "'scheduled'"),
        Column::constant("blocks_key", "0"),
        Column::around("due_at", delays, |delay| store.later(delay)),
        Column::constant("attempts", "0"),
        Column::constant("held_at", &now),
        Column::constant("changed_at", &now),
    ]
}

/// Inserts `rows` with as few statements as the database's limits allow. Returns the result of the last statement.
async fn write<'r, T, F: Future<Output = Result<T, DbErr>> + Send>(
    store: &SeaOrm,
    tx: &dyn Query,
    mut rows: &'r [&'r OutboxRecord],
    insert: impl Fn(&'r [&'r OutboxRecord]) -> F,
) -> Result<Option<T>, StoreError> {
    let reading_limit = max_statement_bytes(store, tx, rows);
    let max_bytes = store.within_timeout(INSERT, reading_limit).await?;
    let mut last = None;
    while !rows.is_empty() {
        let (chunk, rest) = rows.split_at(next_chunk_size(store, rows, max_bytes));
        let inserting = insert(chunk);
        let if_open = async {
            // Await nothing between the check and the INSERT: a concurrent statement of the caller could end the transaction.
            check_open(store, tx, INSERT).await?;
            inserting
                .await
                .map_err(|error| write_failed(INSERT, &error))
        };
        let written = store.within_timeout(INSERT, if_open).await?;
        Failpoint::after(|| format!("{INSERT}: INSERT")).passed();
        rows = rest;
        last = Some(written);
    }
    Ok(last)
}

/// Returns how many of `rows` the next INSERT takes. The INSERT takes at least one row, even one above `max_bytes`.
fn next_chunk_size(store: &SeaOrm, rows: &[&OutboxRecord], max_bytes: usize) -> usize {
    let mut bytes = 0;
    let fitting = rows.iter().take_while(|row| {
        bytes += size(row);
        bytes <= max_bytes
    });
    store.dialect().insert_chunk_size(fitting.count().max(1))
}

/// Returns how many bytes of rows one statement may carry.
///
/// Fails if a single row is too large for the server. If that row were sent, MySQL would close the connection, and the
/// transaction would be lost.
async fn max_statement_bytes(
    store: &SeaOrm,
    tx: &dyn Query,
    rows: &[&OutboxRecord],
) -> Result<usize, StoreError> {
    let total_bytes = rows.iter().map(|row| size(row)).sum();
    let limit = PacketLimit::read(store, tx, total_bytes)
        .await
        .map_err(|error| failed(INSERT, &error))?;
    let packet = limit.0.unwrap_or(usize::MAX);
    match rows.iter().find(|row| size(row) + HEADROOM > packet) {
        None => Ok(limit.per_statement()),
        Some(row) => {
            let message = format!(
                "event `{}` needs {} bytes, and `max_allowed_packet` of the database server is {packet}: raise it",
                row.event_type,
                size(row) + HEADROOM
            );
            Err(refused(StoreErrorKind::Configuration, INSERT, message))
        }
    }
}

/// Estimates the bytes of a row in a statement. The constant is a generous allowance for the columns of fixed size.
const fn size(row: &OutboxRecord) -> usize {
    let key = match &row.key {
        Some(key) => key.len(),
        None => 0,
    };
    row.payload.len() + row.headers.len() + row.subject.len() + row.event_type.len() + key + 200
}

/// Refuses a record with values that some database would cut, or refuse without a clear error.
pub(super) fn check(record: &OutboxRecord) -> Result<(), StoreError> {
    let refuse = |message: &str| Err(refused(StoreErrorKind::Other, INSERT, message));
    let key = record.key.as_deref().unwrap_or_default();
    let texts = [&record.event_type, &record.subject, key, &record.headers];
    if texts.iter().any(|text| text.contains('\0')) {
        return refuse(
            "an event's type, subject, key or headers contain a NUL character, which PostgreSQL cannot store",
        );
    }
    if record.event_type.len() > 255 || key.len() > 255 {
        return refuse("an event's type or key is longer than the 255 bytes of its column");
    }
    if record.subject.len() > 1024 || !record.subject.is_ascii() {
        return refuse(
            "an event's subject is not ASCII or longer than the 1,024 bytes of its column",
        );
    }
    if record.headers.len() > 0xff_ffff {
        return refuse("an event's headers are longer than the 16 MiB of their column");
    }
    Ok(())
}
