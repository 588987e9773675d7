//! Reads and changes the table of schedules.
//!
//! A schedule's row and its timer change in one transaction. Each change applies only if the row is still as the caller
//! has read it, and returns `false` otherwise. So if several processes run a schedule, only one of them sets the timer
//! for its next event.

use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use outbox_core::{
    error::StoreError,
    store::{HeldRow, OutboxRecord, PeriodState, SCHEDULE_PREFIX, StoredSchedule},
};
use sea_orm::Statement;
use uuid::Uuid;

use super::timers::{EarlierEvent, Timers};
use crate::{
    SeaOrm,
    db::{
        clock::time_micros,
        dialect::{Fragment, MESSAGE, sql},
        error::overdue,
        system_transaction::SystemTransaction,
    },
};

const READ: &str = "read the schedules";
const CHANGE: &str = "change a schedule";

pub(crate) async fn schedules(store: &SeaOrm) -> Result<Vec<StoredSchedule>, StoreError> {
    let period_at = store.micros_or_zero("period_at");
    let is_own = store.service.owns("service");
    let sql = sql!(
        "SELECT name, definition, {period_at} AS period_micros, state, id_salt FROM {store.tables().schedule} WHERE {is_own}"
    );
    let schedules = store.fetch(READ, store.statement(sql), |row| {
        Ok(StoredSchedule {
            name: row.get("name")?,
            definition: row.get("definition")?,
            period: row.get("period_micros")?,
            salt: row.get("id_salt")?,
            state: match row.get::<String>("state")?.as_str() {
                "set" => PeriodState::Set,
                "withdrawn" => PeriodState::Withdrawn,
                _ => PeriodState::Spent,
            },
        })
    });
    schedules.await
}

/// Inserts the row of a new schedule, which has no period yet. Returns `false` if the row exists.
pub(crate) async fn add_schedule(store: &SeaOrm, name: &str) -> Result<bool, StoreError> {
    let sql = sql!(
        "INSERT INTO {store.tables().schedule} (service, name, definition, period_at, state) \
         VALUES ({store.service.literal()}, ${name}, ${Uuid::nil()}, {store.time_at(0)}, 'spent')"
    );
    store
        .insert_new(CHANGE, store.statement(sql), "service, name")
        .await
}

/// Records `period` as the schedule's latest period, and sets the timer that publishes `record` at that time. Returns
/// `false`, and changes nothing, if the schedule's row no longer equals `old`.
pub(crate) async fn set_period(
    store: &SeaOrm,
    old: &StoredSchedule,
    definition: Uuid,
    period: SystemTime,
    targets: &[&str],
    record: &OutboxRecord,
) -> Result<bool, StoreError> {
    let new = StoredSchedule {
        name: old.name.clone(),
        definition,
        period,
        state: PeriodState::Set,
        salt: old.salt,
    };
    let Some(tx) = begin_change(store, old, &new).await? else {
        return Ok(false);
    };
    // A timer that is set gets a successor only after its time.
    if old.state == PeriodState::Set {
        tx.execute(record_run(store, &old.name, &store.timestamp(old.period)))
            .await?;
    }
    let timers = Timers::new(store, tx.connection()?);
    let set_timer = Box::pin(timers.set(targets, record, EarlierEvent::Keep));
    let ids = bounded(store, set_timer).await?;
    // `timers.set` takes only a delay from now, which gives an inexact due time. The UPDATE replaces that time with the
    // exact time of the period.
    let held = &store.tables().held;
    let time = store.timestamp(period);
    for id in ids {
        let update =
            sql!("UPDATE {held} SET due_at = {time}, occurred_at = {time} WHERE id = ${id}");
        tx.execute(store.statement(update)).await?;
    }
    tx.commit().await.map(|()| true)
}

/// Cancels the timer of the schedule's latest period. The period's state becomes `Withdrawn`, or `Spent` if it is too
/// late to cancel the timer. Returns `false`, and changes nothing, if the schedule's row no longer equals `old`.
pub(crate) async fn withdraw_period(
    store: &SeaOrm,
    old: &StoredSchedule,
) -> Result<bool, StoreError> {
    let with = |state| StoredSchedule {
        state,
        ..old.clone()
    };
    let spent = with(PeriodState::Spent);
    let withdrawn = with(PeriodState::Withdrawn);
    let Some(tx) = begin_change(store, old, &spent).await? else {
        return Ok(false);
    };
    let timers = Timers::new(store, tx.connection()?);
    let name = format!("{SCHEDULE_PREFIX}{}", old.name).into();
    let result = bounded(store, Box::pin(timers.cancel(&name, None))).await?;
    if result.is_cancelled() {
        tx.execute(update(store, &spent, &withdrawn)).await?;
    }
    tx.commit().await.map(|()| true)
}

/// Returns the name of the schedule whose next period `timer` is. Returns `None` for any other event.
pub(crate) fn of_timer(timer: &HeldRow) -> Option<&str> {
    timer.name.as_deref()?.strip_prefix(SCHEDULE_PREFIX)
}

/// Publishes the event of a schedule's `timer` once more after `delay`, and leaves the timer as it is. Returns `false` if
/// the timer is no longer scheduled.
///
/// `entry` is the operator's action in the audit log. It determines the event's id, which is so equal in all targets.
pub(crate) async fn add_run(
    store: &SeaOrm,
    timer: &HeldRow,
    delay: Duration,
    entry: i64,
) -> Result<bool, StoreError> {
    let held = &store.tables().held;
    let id = Uuid::new_v5(&timer.row.id, &entry.to_be_bytes());
    let now = store.now();
    let due_at = store.after(delay);
    let content = MESSAGE.trim_start_matches("message_id, ");
    let kept = sql!("{content}, service, target, reason, blocks_key, attempts, copies");
    let copy = sql!(
        "INSERT INTO {held} (message_id, occurred_at, due_at, held_at, changed_at, {kept}) \
         SELECT ${id}, {due_at}, {due_at}, {now}, {now}, {kept} FROM {held} WHERE id = ${timer.id} AND reason = 'scheduled'"
    );
    let tx = SystemTransaction::begin(store, CHANGE).await?;
    // The schedule's row is locked before the timer's, as in `set_period`.
    if let Some(name) = of_timer(timer).filter(|_| delay.is_zero()) {
        tx.execute(record_run(store, name, &now)).await?;
    }
    if tx.execute(store.statement(copy)).await? == 0 {
        tx.rollback().await;
        return Ok(false);
    }
    tx.commit().await.map(|()| true)
}

/// Records that an operator has cancelled the period of `timer`, so that the period does not count as a run.
pub(crate) async fn skip_period(store: &SeaOrm, timer: &HeldRow) -> Result<(), StoreError> {
    let Some(name) = of_timer(timer) else {
        return Ok(());
    };
    let is_own = store.service.owns("service");
    let update = sql!(
        "UPDATE {store.tables().schedule} SET state = '{state(PeriodState::Spent)}' \
         WHERE {is_own} AND name = ${name} AND period_at = {store.timestamp(timer.row.occurred_at)}"
    );
    store
        .execute(CHANGE, store.statement(update))
        .await
        .map(drop)
}

/// Returns the statement that undoes [`skip_period`], if `timer` is a period. It changes no row if the schedule has moved on.
pub(crate) fn unskip_period(store: &SeaOrm, timer: &HeldRow) -> Option<Statement> {
    let name = of_timer(timer)?;
    let is_own = store.service.owns("service");
    Some(store.statement(sql!(
        "UPDATE {store.tables().schedule} SET state = '{state(PeriodState::Set)}' WHERE {is_own} AND name = ${name} \
         AND period_at = {store.timestamp(timer.row.occurred_at)} AND state = '{state(PeriodState::Spent)}'"
    )))
}

fn record_run(store: &SeaOrm, name: &str, at: &Fragment) -> Statement {
    let is_own = store.service.owns("service");
    store.statement(sql!(
        "UPDATE {store.tables().schedule} SET last_run_at = {at} WHERE {is_own} AND name = ${name}"
    ))
}

pub(crate) async fn delete_schedule(
    store: &SeaOrm,
    old: &StoredSchedule,
) -> Result<bool, StoreError> {
    let condition = unchanged(store, old);
    let sql = sql!("DELETE FROM {store.tables().schedule} WHERE {condition}");
    let done = store.execute(CHANGE, store.statement(sql)).await?;
    Ok(done.rows_affected() > 0)
}

pub(crate) async fn current_time(store: &SeaOrm) -> Result<SystemTime, StoreError> {
    let sql = sql!("SELECT {store.now_micros()} AS micros");
    let now = store.fetch_one(READ, store.statement(sql), |row| row.get("micros"));
    Ok(now.await?.unwrap_or(SystemTime::UNIX_EPOCH))
}

/// Begins a transaction, and changes the schedule's row from `old` to `new` in it. Returns `None` if another process
/// has changed the row first.
async fn begin_change<'a>(
    store: &'a SeaOrm,
    old: &StoredSchedule,
    new: &StoredSchedule,
) -> Result<Option<SystemTransaction<'a>>, StoreError> {
    let tx = SystemTransaction::begin(store, CHANGE).await?;
    if tx.execute(update(store, old, new)).await? == 0 {
        tx.rollback().await;
        return Ok(None);
    }
    Ok(Some(tx))
}

fn update(store: &SeaOrm, old: &StoredSchedule, new: &StoredSchedule) -> Statement {
    let condition = unchanged(store, old);
    let sql = sql!(
        "UPDATE {store.tables().schedule} SET definition = ${new.definition}, period_at = {store.timestamp(new.period)}, \
         state = '{state(new.state)}', id_salt = ${new.salt} WHERE {condition}"
    );
    store.statement(sql)
}

/// Returns the condition that the schedule's row still equals `old`.
fn unchanged(store: &SeaOrm, old: &StoredSchedule) -> Fragment {
    let is_own = store.service.owns("service");
    let period_at = store.micros_or_zero("period_at");
    sql!(
        "{is_own} AND name = ${old.name} AND definition = ${old.definition} AND {period_at} = ${time_micros(old.period)} \
         AND state = '{state(old.state)}'"
    )
}

const fn state(state: PeriodState) -> &'static str {
    match state {
        PeriodState::Set => "set",
        PeriodState::Withdrawn => "withdrawn",
        PeriodState::Spent => "spent",
    }
}

/// Runs `work` with the store's statement time-out.
async fn bounded<T>(
    store: &SeaOrm,
    work: BoxFuture<'_, Result<T, StoreError>>,
) -> Result<T, StoreError> {
    let done = store.connections.bounded(Duration::ZERO, work).await;
    done.unwrap_or_else(|| Err(overdue(CHANGE)))
}
