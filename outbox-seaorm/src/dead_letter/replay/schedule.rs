//! Starts and withdraws the replays of dead letters.

use std::time::{Duration, SystemTime};

use outbox_core::{
    broker::{BrokerInfo, ConsumerProgress, DeadReason},
    error::StoreError,
    store::Backlog,
};
use sea_orm::Statement;

use crate::{
    SeaOrm,
    db::{
        clock::time_micros,
        dialect::{Fragment, sql},
    },
    dead_letter::copies,
};

/// The SQL assignments that cancel a replay: the row is `dead` again, and the replay is not counted.
pub(crate) const WITHDRAW: &str = "state = 'dead', paced_by = NULL, replays = replays - 1";

/// The position of one letter in a replay that is limited to a number of letters per second.
#[derive(Clone, Copy, Default)]
pub(crate) struct ReplayPace {
    /// The id of the replay's entry in the audit log. That entry stores the rate.
    pub(crate) entry: i64,
    /// The letter is released after this delay at the earliest.
    pub(crate) delay: Duration,
}

/// Returns the statement that replays a letter. The statement changes nothing if the letter has died again since
/// `dead_at`.
///
/// Without a `pace`, the letter is due at once. `reason` replaces the letter's reason, which the replay's handler sees.
pub(crate) fn statement(
    store: &SeaOrm,
    number: u64,
    dead_at: SystemTime,
    pace: Option<ReplayPace>,
    reason: Option<DeadReason>,
) -> Statement {
    let new_reason = reason.map_or_else(Fragment::default, |reason| sql!(", reason = '{reason}'"));
    let dead_at_micros = store.micros("dead_at");
    store.statement(sql!(
        "UPDATE {store.tables().dead_letter} SET {assignments(store, pace)}{new_reason} \
         WHERE number = ${number} AND state = 'dead' AND {dead_at_micros} = ${time_micros(dead_at)}"
    ))
}

/// Returns the SQL assignments that start the replay of a letter.
pub(crate) fn assignments(store: &SeaOrm, pace: Option<ReplayPace>) -> Fragment {
    // In a rate-limited replay, the letter keeps its copy in the DLQ until it is released.
    let outdate_copy = match pace {
        Some(_) => Fragment::default(),
        None => sql!(", {copies::outdate(store)}"),
    };
    let ReplayPace { entry, delay } = pace.unwrap_or_default();
    sql!(
        "state = 'replaying', replays = replays + 1, replay_deliveries = 0, paced_by = ${entry}, \
         replay_at = {store.after(delay)}{outdate_copy}"
    )
}

/// Returns the name under which a consumer is notified of replays. Notifications name queues too, so this name is one
/// that no queue can have.
pub(super) fn channel(store: &SeaOrm, consumer: &str) -> String {
    format!("{}/replays", store.service.qualify(consumer))
}

/// Notifies the processes of a consumer that the consumer has replays.
pub(crate) fn notify(store: &SeaOrm, consumer: &str) {
    store.notify_queues(&[&channel(store, consumer)]);
}

/// Makes the replays of a removed consumer dead letters again.
pub(crate) async fn withdraw_all(store: &SeaOrm, consumer: &str) -> Result<(), StoreError> {
    let statement = store.statement(sql!(
        "UPDATE {store.tables().dead_letter} SET {WITHDRAW}, {copies::outdate(store)} \
         WHERE consumer = ${store.service.qualify(consumer)} AND state = 'replaying'"
    ));
    store
        .execute("withdraw the replays of a consumer", statement)
        .await
        .map(drop)
}

/// Lists the consumers that have replays, of which none is being delivered or is in a queue. Returns each consumer's
/// name, and the time for which its earliest replay has been due. A long time suggests that no process takes the
/// replays.
pub(crate) async fn unattended(store: &SeaOrm) -> Result<Vec<(String, Duration)>, StoreError> {
    let overdue_for = store.age("MIN(replay_at)");
    let is_own = store.service.owns("service");
    let select = sql!(
        "SELECT consumer, {overdue_for} AS overdue FROM {store.tables().dead_letter} \
         WHERE paced_by = 0 AND {is_own} GROUP BY consumer \
         HAVING COUNT(CASE WHEN replay_at IS NULL OR replay_deliveries > 0 AND replay_at > {store.statement_time()} THEN 1 END) = 0"
    );
    let found = store.fetch("look for stalled replays", store.statement(select), |row| {
        let consumer: String = row.get("consumer")?;
        let name = store.service.unqualify(&consumer).unwrap_or(&consumer);
        Ok((name.to_owned(), row.get("overdue")?))
    });
    found.await
}

/// Counts the replays of each consumer, up to a limit. Replays in a queue are left out, because the queue counts them.
pub(crate) async fn backlogs(store: &SeaOrm) -> Result<Vec<ConsumerProgress>, StoreError> {
    let is_own = store.service.owns("service");
    let select = sql!(
        "SELECT consumer, COUNT(CASE WHEN replay_deliveries = 0 THEN 1 END) AS pending, \
         COUNT(CASE WHEN replay_deliveries > 0 THEN 1 END) AS delivered FROM (\
           SELECT consumer, replay_deliveries FROM {store.tables().dead_letter} \
           WHERE {is_own} AND state = 'replaying' AND replay_at IS NOT NULL LIMIT {Backlog::COUNT_LIMIT}\
         ) AS replaying GROUP BY consumer"
    );
    store
        .fetch("count the replays", store.statement(select), |row| {
            let consumer: String = row.get("consumer")?;
            let mut progress = ConsumerProgress::default();
            progress.name = store
                .service
                .unqualify(&consumer)
                .unwrap_or(&consumer)
                .to_owned();
            progress.stream = BrokerInfo::database().kind;
            progress.pending = row.get("pending")?;
            progress.ack_pending = row.get("delivered")?;
            Ok(progress)
        })
        .await
}
