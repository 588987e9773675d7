//! Operators' changes of held events.

use std::time::Duration;

use HeldReason as R;
use outbox_core::{
    error::StoreError,
    store::{HeldReason, HeldRow},
};
use sea_orm::Statement;

use crate::{
    SeaOrm,
    db::{clock::duration_micros, dialect::MESSAGE},
    outbox::timer_names,
};

const CHANGE: &str = "change a held event";

/// An operator's change of a held row.
#[derive(Clone, Copy)]
pub(crate) enum HeldChange {
    /// Makes a dead row due after this time, with no attempts spent.
    Replay(Duration),
    /// Lets later rows of its key pass a dead row that blocks them.
    ReleaseKey,
    /// Discards a dead row.
    Discard,
    /// Discards a scheduled row.
    Cancel,
    /// Makes a discarded row dead.
    Restore,
    /// Makes a row with this reason due after this time.
    Reschedule(HeldReason, Duration),
    /// Makes a retrying row dead.
    DeadLetter { blocks_key: bool },
}

/// The statement that changes a row with the right reason, for the action with this `entry` in the audit log.
pub(crate) fn statement(store: &SeaOrm, id: i64, change: HeldChange, entry: i64) -> Statement {
    let (now, mut values) = (store.now(), Vec::new());
    let mut due = |delay| {
        values.push(duration_micros(delay).into());
        format!("due_at = {}, changed_at = {now}", store.later())
    };
    // `due_at` of a discarded row is the time of the discard.
    let discard = format!("reason = 'discarded', blocks_key = 0, due_at = {now}");
    let (reason, changes) = match change {
        HeldChange::Replay(delay) => (
            R::Dead,
            format!("reason = 'retrying', attempts = 0, {}", due(delay)),
        ),
        HeldChange::ReleaseKey => (R::Dead, "blocks_key = 0".to_owned()),
        HeldChange::Discard => (R::Dead, discard),
        HeldChange::Cancel => (
            R::Scheduled,
            format!(
                "{discard}, timer_name = NULL, last_error = 'an operator has cancelled this scheduled event'"
            ),
        ),
        HeldChange::Restore => (R::Discarded, "reason = 'dead'".to_owned()),
        HeldChange::Reschedule(reason, delay) => (reason, due(delay)),
        // A row that later events have passed must not get its place back.
        HeldChange::DeadLetter { blocks_key } => (
            R::Retrying,
            format!(
                "reason = 'dead', changed_at = {now}, blocks_key = blocks_key * {}",
                u8::from(blocks_key)
            ),
        ),
    };
    let sql = format!(
        "UPDATE {} SET {changes}, entry = ? WHERE id = ? AND reason = '{reason}' AND {}",
        store.tables().held,
        store.service.sees("service")
    );
    values.extend([entry.into(), id.into()]);
    store.sql(&sql, values)
}

/// Runs [`statement`]. `false` if the row is gone, or has another reason.
pub(crate) async fn change(
    store: &SeaOrm,
    id: i64,
    change: HeldChange,
    entry: i64,
) -> Result<bool, StoreError> {
    Ok(store
        .execute(CHANGE, statement(store, id, change, entry))
        .await?
        .rows_affected()
        == 1)
}

/// Discards a scheduled event, and deletes its name.
pub(crate) async fn cancel(
    store: &SeaOrm,
    timer: &HeldRow,
    entry: i64,
) -> Result<bool, StoreError> {
    let is_cancelled = change(store, timer.id, HeldChange::Cancel, entry).await?;
    if let Some(name) = &timer.name {
        // A name that a crash leaves behind leads to no scheduled row, and its next use replaces it.
        let key = timer_names::key(store.service.name(), &timer.target, name);
        store
            .execute(CHANGE, timer_names::delete(store, key, timer.id))
            .await?;
    }
    Ok(is_cancelled)
}

/// Deletes a dead or discarded event, and the payloads that it had before edits.
pub(crate) async fn erase(store: &SeaOrm, held: &HeldRow) -> Result<bool, StoreError> {
    let table = &store.tables().held;
    let edits = format!(
        "DELETE FROM {table} WHERE target = ? AND reason = 'superseded' AND message_id = ? AND {}",
        store.service.sees("service")
    );
    store
        .execute(
            CHANGE,
            store.sql(
                &edits,
                vec![held.target.as_str().into(), held.row.id.into()],
            ),
        )
        .await?;
    let sql = format!("DELETE FROM {table} WHERE id = ? AND reason IN ('dead', 'discarded')");
    Ok(store
        .execute(CHANGE, store.sql(&sql, vec![held.id.into()]))
        .await?
        .rows_affected()
        == 1)
}

/// The statements that replace an event's payload, and keep the old one in another row.
pub(crate) fn edit(store: &SeaOrm, id: i64, payload: &[u8], entry: i64) -> [Statement; 2] {
    let table = &store.tables().held;
    let kept = format!("{MESSAGE}, occurred_at, service, target, attempts, held_at, changed_at");
    let keep = format!(
        "INSERT INTO {table} (entry, reason, blocks_key, due_at, {kept}) SELECT ?, 'superseded', 0, {}, {kept} FROM {table} WHERE id = ?",
        store.now()
    );
    let replace = format!("UPDATE {table} SET payload = ? WHERE id = ?");
    [
        store.sql(&keep, vec![entry.into(), id.into()]),
        store.sql(&replace, vec![payload.to_vec().into(), id.into()]),
    ]
}
