//! Starts and withdraws the replays of dead letters.

use std::time::{Duration, SystemTime};

use outbox_core::{
    broker::{BrokerInfo, ConsumerProgress},
    error::StoreError,
    store::Backlog,
};
use sea_orm::Statement;

use crate::{
    SeaOrm,
    db::{
        clock::{duration_micros, time_micros},
        rows::signed,
    },
    dead_letter::copies,
};

/// The SQL assignments that cancel a replay: the row is `dead` again, and the replay is not counted.
pub(crate) const WITHDRAW: &str = "state = 'dead', paced_by = NULL, replays = replays - 1";

/// The turn of one letter in a replay that is limited to a number of letters per second.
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
/// Without a `pace`, the letter is due at once.
pub(crate) fn statement(
    store: &SeaOrm,
    number: u64,
    dead_at: SystemTime,
    pace: Option<ReplayPace>,
) -> Statement {
    // In a rate-limited replay, the letter keeps its copy in the DLQ until its turn comes.
    let outdate_copy = match pace {
        Some(_) => String::new(),
        None => format!(", {}", copies::outdate(store)),
    };
    let sql = format!(
        "UPDATE {} SET state = 'replaying', replays = replays + 1, replay_deliveries = 0, \
         paced_by = ?, replay_at = {}{outdate_copy} WHERE number = ? AND state = 'dead' AND {} = ?",
        store.tables().dead_letter,
        store.later(),
        store.micros("dead_at")
    );
    let ReplayPace { entry, delay } = pace.unwrap_or_default();
    store.sql(
        &sql,
        vec![
            entry.into(),
            duration_micros(delay).into(),
            signed(number),
            time_micros(dead_at).into(),
        ],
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
    let sql = format!(
        "UPDATE {} SET {WITHDRAW}, {} WHERE consumer = ? AND state = 'replaying'",
        store.tables().dead_letter,
        copies::outdate(store)
    );
    let statement = store.sql(&sql, vec![store.service.qualify(consumer).into()]);
    store
        .execute("withdraw the replays of a consumer", statement)
        .await
        .map(drop)
}

/// Lists the consumers that have replays, of which none is being delivered or is in a queue. Returns each consumer's
/// name, and the time for which its earliest replay has been due. A long time suggests that no process takes the
/// replays.
pub(crate) async fn unattended(store: &SeaOrm) -> Result<Vec<(String, Duration)>, StoreError> {
    let sql = format!(
        "SELECT consumer, {} AS overdue FROM {} WHERE paced_by = 0 AND {} GROUP BY consumer \
         HAVING COUNT(CASE WHEN replay_at IS NULL OR replay_deliveries > 0 AND replay_at > {} THEN 1 END) = 0",
        store.age("MIN(replay_at)"),
        store.tables().dead_letter,
        store.service.owns("service"),
        store.statement_time()
    );
    let found = store.fetch("look for stalled replays", store.sql(&sql, vec![]), |row| {
        let consumer: String = row.get("consumer")?;
        let name = store.service.unqualify(&consumer).unwrap_or(&consumer);
        Ok((name.to_owned(), row.get("overdue")?))
    });
    found.await
}

/// Counts the replays of each consumer, up to a limit. Replays in a queue are left out, because the queue counts them.
pub(crate) async fn backlogs(store: &SeaOrm) -> Result<Vec<ConsumerProgress>, StoreError> {
    let sql = format!(
        "SELECT consumer, COUNT(CASE WHEN replay_deliveries = 0 THEN 1 END) AS pending, \
         COUNT(CASE WHEN replay_deliveries > 0 THEN 1 END) AS delivered FROM (\
           SELECT consumer, replay_deliveries FROM {} WHERE {} AND state = 'replaying' AND replay_at IS NOT NULL LIMIT {}\
         ) AS r GROUP BY consumer",
        store.tables().dead_letter,
        store.service.owns("service"),
        Backlog::COUNT_LIMIT
    );
    store
        .fetch("count the replays", store.sql(&sql, vec![]), |row| {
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
