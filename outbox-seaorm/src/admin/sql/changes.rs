//! Changes held events on behalf of operators. A held event is a row of `outbox_held`, and its column `reason` is its
//! state, such as retrying, scheduled or dead.

use std::time::Duration;

use outbox_core::{
    error::StoreError,
    store::{HeldReason, HeldRow},
    tenant, wire,
};
use sea_orm::Statement;

use crate::{
    SeaOrm,
    db::{
        dialect::{MESSAGE, sql},
        system_transaction::SystemTransaction,
    },
    outbox::{cancellation, request_failure::CancelledRequest, schedules, timer_names},
};

const CHANGE: &str = "change a held event";

/// An operator's change of a held row.
#[derive(Clone, Copy)]
pub(crate) enum HeldChange {
    /// Makes the relay retry a dead event after this delay. The count of attempts starts from zero.
    Replay(Duration),
    /// Stops a dead event from blocking its ordering key, so that later events of that key are published.
    ReleaseKey,
    /// Discards a dead row.
    Discard,
    /// Discards a scheduled row.
    Cancel,
    /// Makes a discarded row dead.
    Restore,
    /// Gives a cancelled timer its due time back.
    ScheduleAgain,
    /// Makes a retrying or scheduled event due after this delay. The row must be held for the given reason.
    Reschedule(HeldReason, Duration),
    /// Makes a retrying row dead. `blocks_key` says whether the target's policy lets dead events block their keys.
    DeadLetter { blocks_key: bool },
}

impl HeldChange {
    /// Returns the state (the column `reason`) that a row must have for this change to apply.
    const fn expected_reason(self) -> HeldReason {
        match self {
            Self::Replay(_) | Self::ReleaseKey | Self::Discard => HeldReason::Dead,
            Self::Cancel => HeldReason::Scheduled,
            Self::Restore | Self::ScheduleAgain => HeldReason::Discarded,
            Self::Reschedule(reason, _) => reason,
            Self::DeadLetter { .. } => HeldReason::Retrying,
        }
    }
}

/// Returns the statement that applies `change` to the row `id`, for the action with this `entry` in the audit log. The
/// statement changes nothing unless the row has the reason that the change expects.
pub(crate) fn statement(store: &SeaOrm, id: i64, change: HeldChange, entry: i64) -> Statement {
    let now = store.now();
    let due = |delay| sql!("due_at = {store.after(delay)}, changed_at = {now}");
    // A discarded row is never due, so its column `due_at` stores the time of the discard instead.
    let discard = sql!("reason = 'discarded', blocks_key = 0, due_at = {now}");
    let changes = match change {
        HeldChange::Replay(delay) => sql!("reason = 'retrying', attempts = 0, {due(delay)}"),
        HeldChange::ReleaseKey => sql!("blocks_key = 0"),
        HeldChange::Discard => discard,
        // MySQL assigns from left to right, so `due_at` is read first.
        HeldChange::Cancel => sql!(
            "scheduled_for = due_at, {discard}, last_error = 'an operator has cancelled this scheduled event'"
        ),
        HeldChange::Restore => {
            sql!("reason = 'dead', timer_name = NULL, scheduled_for = NULL")
        }
        HeldChange::ScheduleAgain => {
            sql!(
                "reason = 'scheduled', due_at = scheduled_for, scheduled_for = NULL, last_error = NULL"
            )
        }
        HeldChange::Reschedule(_, delay) => due(delay),
        // The multiplication can change `blocks_key` from 1 to 0, but never back. If later events of the key were
        // already allowed to pass this row, the row must not block the key again.
        HeldChange::DeadLetter { blocks_key } => sql!(
            "reason = 'dead', changed_at = {now}, blocks_key = blocks_key * {u8::from(blocks_key)}"
        ),
    };
    let reason = change.expected_reason();
    let is_visible = store.service.sees("service");
    let sql = sql!(
        "UPDATE {store.tables().held} SET {changes}, entry = ${entry} WHERE id = ${id} AND reason = '{reason}' AND {is_visible}"
    );
    store.statement(sql)
}

/// Runs [`statement`]. Returns `false` if the row no longer exists, or has another reason.
pub(crate) async fn change(
    store: &SeaOrm,
    id: i64,
    change: HeldChange,
    entry: i64,
) -> Result<bool, StoreError> {
    let update = statement(store, id, change, entry);
    Ok(store.execute(CHANGE, update).await?.rows_affected() == 1)
}

/// Discards a dead event. Returns `false` if the event is no longer dead.
pub(crate) async fn discard(
    store: &SeaOrm,
    held: &HeldRow,
    entry: i64,
) -> Result<bool, StoreError> {
    let discard = statement(store, held.id, HeldChange::Discard, entry);
    give_up(store, held, discard).await
}

/// Runs `change`, after which the event is not published. Returns whether it has changed the row. If the event is a
/// request, its failure commits with the change.
async fn give_up(store: &SeaOrm, held: &HeldRow, change: Statement) -> Result<bool, StoreError> {
    let Some(failure) = CancelledRequest::of_row(store, &held.target, &held.row) else {
        return Ok(store.execute(CHANGE, change).await?.rows_affected() == 1);
    };
    let tx = SystemTransaction::begin(store, CHANGE).await?;
    let is_changed = tx.execute(change).await? == 1;
    if is_changed {
        // After a restore, this header shows that the asker has got the failure.
        let headers = format!(
            "{}\n{}: {}\n",
            held.row.headers.trim_end(),
            wire::ANNOUNCEMENT,
            failure.record.id
        );
        let mark =
            sql!("UPDATE {store.tables().held} SET headers = ${headers} WHERE id = ${held.id}");
        tx.execute(store.statement(mark)).await?;
        failure.publish(store, tx.connection()?).await?;
    }
    tx.commit().await.map(|()| is_changed)
}

/// Discards a scheduled event. Returns `false` if the event is no longer scheduled.
///
/// The event's name still leads to the row. So a restore sees whether the application has cancelled or used the name since.
pub(crate) async fn cancel(
    store: &SeaOrm,
    timer: &HeldRow,
    entry: i64,
) -> Result<bool, StoreError> {
    let cancel = statement(store, timer.id, HeldChange::Cancel, entry);
    let is_cancelled = give_up(store, timer, cancel).await?;
    if is_cancelled {
        schedules::skip_period(store, timer).await?;
        let record = cancellation::insert_all(
            store,
            cancellation::ALL_CONSUMERS,
            &[timer.row.id],
            cancellation::TIMER,
            wire::stated_tenant_of_row(&timer.row.headers)
                .as_deref()
                .map(tenant::id),
        );
        store.insert_new(CHANGE, record, cancellation::KEY).await?;
    }
    Ok(is_cancelled)
}

/// Returns whether a cancelled timer has no name, or still has its name.
pub(crate) async fn has_its_name(store: &SeaOrm, timer: &HeldRow) -> Result<bool, StoreError> {
    let Some(select) = select_name(store, timer, "") else {
        return Ok(true);
    };
    Ok(!store.query(CHANGE, select).await?.is_empty())
}

fn select_name(store: &SeaOrm, timer: &HeldRow, lock: &'static str) -> Option<Statement> {
    let key = timer_names::key(store.service.name(), &timer.target, timer.name.as_ref()?);
    Some(store.statement(sql!("SELECT held_id FROM {store.tables().timer} WHERE id = ${key} AND held_id = ${timer.id}{lock}")))
}

/// Undoes [`cancel`]. Returns `false`, and changes nothing, if the timer is no longer cancelled, or has lost its name or its
/// schedule.
pub(crate) async fn schedule_again(
    store: &SeaOrm,
    timer: &HeldRow,
    entry: i64,
) -> Result<bool, StoreError> {
    let tx = SystemTransaction::begin(store, CHANGE).await?;
    // The locks have the order of the other writers: the schedule, the name, and then the held row.
    let mut is_possible = match schedules::unskip_period(store, timer) {
        Some(update) => tx.execute(update).await? == 1,
        None => true,
    };
    if let Some(select) = select_name(store, timer, store.dialect().for_update()) {
        is_possible &= !tx.fetch(select, |_| Ok(())).await?.is_empty();
    }
    if !is_possible
        || tx
            .execute(statement(store, timer.id, HeldChange::ScheduleAgain, entry))
            .await?
            == 0
    {
        tx.rollback().await;
        return Ok(false);
    }
    tx.commit().await?;
    cancellation::forget_timer(store, &timer.row).await?;
    Ok(true)
}

/// Makes a discarded or cancelled event dead. Returns `false` if the event is in another state.
pub(crate) async fn restore(
    store: &SeaOrm,
    held: &HeldRow,
    entry: i64,
) -> Result<bool, StoreError> {
    let is_restored = change(store, held.id, HeldChange::Restore, entry).await?;
    if is_restored {
        delete_name(store, held).await?;
        cancellation::forget_timer(store, &held.row).await?;
    }
    Ok(is_restored)
}

/// This needs no transaction. If a crash leaves the name behind, it leads to no scheduled row, and its next use replaces it.
async fn delete_name(store: &SeaOrm, held: &HeldRow) -> Result<(), StoreError> {
    if let Some(name) = &held.name {
        let key = timer_names::key(store.service.name(), &held.target, name);
        store
            .execute(CHANGE, timer_names::delete(store, key, held.id))
            .await?;
    }
    Ok(())
}

/// Deletes a dead or discarded event, and the payloads that it had before edits. Returns `false` if the event no longer
/// exists, or is in another state.
pub(crate) async fn erase(store: &SeaOrm, held: &HeldRow) -> Result<bool, StoreError> {
    let table = &store.tables().held;
    let is_visible = store.service.sees("service");
    let edits = sql!(
        "DELETE FROM {table} WHERE target = ${held.target} AND reason = 'superseded' AND message_id = ${held.row.id} \
         AND {is_visible}"
    );
    store.execute(CHANGE, store.statement(edits)).await?;

    let sql = sql!("DELETE FROM {table} WHERE id = ${held.id} AND reason IN ('dead', 'discarded')");
    let delete = store.statement(sql);
    let is_erased = give_up(store, held, delete).await?;
    if is_erased {
        delete_name(store, held).await?;
    }
    Ok(is_erased)
}

/// Returns the statements that replace an event's payload and headers, and keep the old ones in a row with the reason
/// `superseded`.
pub(crate) fn edit(
    store: &SeaOrm,
    id: i64,
    payload: &[u8],
    headers: &str,
    entry: i64,
) -> [Statement; 2] {
    let table = &store.tables().held;
    let kept = sql!("{MESSAGE}, occurred_at, service, target, attempts, held_at, changed_at");
    let keep = sql!(
        "INSERT INTO {table} (entry, reason, blocks_key, due_at, {kept}) SELECT ${entry}, 'superseded', 0, {store.now()}, {kept} \
         FROM {table} WHERE id = ${id}"
    );
    let replace =
        sql!("UPDATE {table} SET payload = ${payload}, headers = ${headers} WHERE id = ${id}");
    [store.statement(keep), store.statement(replace)]
}
