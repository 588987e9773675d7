//! Moves events that cannot be published now from the outbox to the held table.

use std::sync::atomic::Ordering;

use outbox_core::{
    DeadKeyPolicy,
    error::StoreError,
    internal::OWN_KEY_LINE,
    store::{HoldMove, Lease},
};
use sea_orm::Statement;

use crate::{
    SeaOrm,
    db::{
        clock::duration_micros,
        dialect::{Fragment, Items, MESSAGE, OutboxKey, sql},
        system_transaction::SystemTransaction,
        tables::Table,
        text::{ascii, clip},
    },
};

const HOLD: &str = "move rows to the held table";

/// The most rows per statement if rows have error texts. A server may accept only 1 MiB per statement.
const MAX_ROWS_WITH_ERRORS: usize = 64;

/// Moves all rows of `moves`, or none, in one transaction. The transaction fails if the relay has lost `lease`.
pub(super) async fn hold(
    store: &SeaOrm,
    lease: &Lease,
    moves: &[HoldMove],
    on_dead_event: DeadKeyPolicy,
) -> Result<(), StoreError> {
    let table = store.outbox(&lease.target, HOLD)?;
    let mut tx = SystemTransaction::fenced(store, HOLD, lease).await?;
    for chunk in moves.chunks(rows_per_statement(store, moves)) {
        let copied = tx
            .execute(copy(store, table, &lease.target, chunk, on_dead_event))
            .await?;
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
        tx = tx.all_moved(chunk.len() as u64, copied, deleted).await?;
    }
    tx.commit().await?;
    let moved = u64::try_from(moves.len()).unwrap_or_default();
    store.inner.held.fetch_add(moved, Ordering::Relaxed);
    Ok(())
}

fn rows_per_statement(store: &SeaOrm, moves: &[HoldMove]) -> usize {
    if moves.iter().any(|row| row.error.is_some()) {
        MAX_ROWS_WITH_ERRORS
    } else {
        store.dialect().max_rows_per_move()
    }
}

/// Returns the statement that copies the rows of `moves` from the outbox `table` into the held table.
fn copy(
    store: &SeaOrm,
    table: &Table,
    target: &str,
    moves: &[HoldMove],
    on_dead_event: DeadKeyPolicy,
) -> Statement {
    let dialect = store.dialect();
    let held = &store.tables().held;
    let now = store.now();
    let number = |number: fn(&HoldMove) -> i64| Items::Numbers(moves.iter().map(number).collect());
    let text = |text: fn(&HoldMove) -> String| Items::Texts(moves.iter().map(text).collect());
    let rows = dialect.parameter_rows(
        "moved",
        &[
            ("seq", number(|row| row.seq)),
            ("id", Items::Ids(moves.iter().map(|row| row.id).collect())),
            ("reason", text(|row| row.reason.as_str().to_owned())),
            ("due_in", number(|row| duration_micros(row.due_in))),
            (
                "attempts",
                number(|row| i64::from(row.attempts).min(i32::MAX.into())),
            ),
            // The error is stored as ASCII. A character that the database's encoding lacks would fail each attempt to move
            // the rows.
            (
                "error_text",
                text(|row| ascii(&clip(row.error.as_deref()).unwrap_or_default())),
            ),
        ],
    );
    let blocks_key = if on_dead_event == DeadKeyPolicy::Block {
        "1"
    } else {
        "CASE WHEN moved.reason = 'dead' THEN 0 ELSE 1 END"
    };
    // A row that was written with SQL can have a key that is too long for PostgreSQL's index on the held table. The move
    // would then fail forever. The shortened key is still longer than a valid one, so the row stays invalid.
    // Other keys are copied unchanged, because SQLite's `SUBSTR` ends at a NUL byte, which could make a key valid.
    let if_too_long = "WHEN LENGTH(t.ordering_key) > 256 THEN SUBSTR(t.ordering_key, 1, 256)";
    // An announcement has its key in its headers too. Without the key in its column, it blocks no other event.
    let if_announcement =
        sql!("WHEN SUBSTR(t.headers, 1, {OWN_KEY_LINE.len()}) = '{OWN_KEY_LINE}' THEN NULL");
    let key = sql!("CASE {if_announcement} {if_too_long} ELSE t.ordering_key END");
    let message = MESSAGE.split(", ").map(|column| match column {
        "ordering_key" => key.clone(),
        _ => sql!("t.{column}"),
    });
    let message = Fragment::join(message, ", ");
    let due_at = store.later("moved.due_in");
    let join = dialect.rows_first_join();
    let sql = sql!(
        "INSERT INTO {held} (target, seq, blocks_key, {MESSAGE}, occurred_at, service, reason, due_at, attempts, \
         first_error, last_error, held_at, changed_at) \
         SELECT ${target}, t.seq, {blocks_key}, {message}, t.occurred_at, t.service, moved.reason, {due_at}, moved.attempts, \
         COALESCE(t.first_error, NULLIF(moved.error_text, '')), COALESCE(NULLIF(moved.error_text, ''), \
         t.first_error), {now}, {now} \
         FROM {rows} {join} {table} AS t ON t.seq = moved.seq AND t.message_id = moved.id ORDER BY moved.seq"
    );
    store.statement(sql)
}
