//! Lets tests inspect a store and cause faults in it. This module is no part of the public interface. Users have the
//! module `testing` of the crate `outbox`.

use std::time::Duration;

use outbox_core::{
    broker::WireMessage,
    error::StoreError,
    store::{HeldFilter, HeldRow, SCHEDULE_PREFIX},
};
use sea_orm::DbErr;
use uuid::Uuid;

use crate::{
    SeaOrm,
    admin::sql::handled,
    builder::SeaOrmBuilder,
    db::{
        dialect::{Fragment, sql},
        error::failed,
        pools::temporary::TemporaryTables,
        rows::SqlRow,
    },
    outbox::held,
    queue::{self, claims},
    schema::UPGRADES,
};

pub use crate::{
    schema::{Change, Upgrade},
    state::faults::Faults,
};

const FIND_UNFINISHED: &str = "look for unfinished work";

/// The events and messages that are not yet published or handled. Tests use these counts to wait until all work is
/// done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unfinished {
    /// The number of events in the outboxes.
    pub events: i64,
    /// The number of held events. Dead events, events that wait for a dead event, and periods of schedules that are not
    /// due do not count.
    pub held: i64,
    /// The number of messages that wait for their consumers. Messages that wait for a dead letter do not count.
    pub messages: i64,
    /// `true` if a message was in flight (fetched and not yet finished) while the counts were read.
    pub running: bool,
    /// `true` if some work can continue now, without the test advancing the clock.
    pub has_work: bool,
    /// The time until the next delayed event or retry is due.
    pub next_due: Option<Duration>,
    /// The time until the next period of a schedule. Once a period is due, the time stays zero until a process has set
    /// the timer of the following period.
    pub next_period: Option<Duration>,
}

#[doc(hidden)]
impl SeaOrm {
    /// Creates a store whose tables have a random prefix. The tables are dropped with the store's last clone.
    ///
    /// # Errors
    ///
    /// As [`SeaOrmBuilder::build`].
    pub fn temporary(builder: SeaOrmBuilder) -> Result<Self, StoreError> {
        let store = builder
            .prefix(format!("test_{:08x}_", Uuid::new_v4().as_fields().0))
            .build()?;
        let names = store
            .tables()
            .all()
            .map(|(table, _)| table.to_string())
            .collect();
        store.inner.temporary.get_or_init(|| TemporaryTables {
            db: store.connections.user().clone(),
            names,
        });
        Ok(store)
    }

    /// Returns the prefix of the tables.
    #[must_use]
    pub fn table_prefix(&self) -> &str {
        let held = &self.tables().held;
        held.name.trim_end_matches(held.kind)
    }

    /// Returns the switches with which a test causes faults.
    #[must_use]
    pub fn faults(&self) -> &Faults {
        &self.inner.faults
    }

    /// Counts the work that is not done yet. One statement reads all tables, because separate statements could miss an
    /// event that moves from one table to the next.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    pub async fn unfinished(&self) -> Result<Unfinished, StoreError> {
        let idle = self.inner.in_flight.idle();
        // Consumers that run on every instance keep their backlogs in memory. These backlogs are read before the
        // tables. In the opposite order, a handler could publish an event and finish between the two reads, and neither
        // read would count its work.
        let broadcasts = self.inner.subscriptions.broadcasts();
        let read_seq = broadcasts
            .iter()
            .map(|broadcast| broadcast.read_seq())
            .min();
        let backlogs: Vec<_> = broadcasts
            .iter()
            .map(|broadcast| broadcast.backlog())
            .collect();
        let in_memory: u64 = backlogs
            .iter()
            .map(|backlog| backlog.pending + backlog.ack_pending)
            .sum();
        let sql = self.unfinished_query(read_seq);
        let rows = self.query(FIND_UNFINISHED, self.statement(sql)).await?;
        let read_row = |row: SqlRow<'_>| {
            let retries = broadcasts
                .iter()
                .filter_map(|broadcast| broadcast.next_due());
            let next_due = retries
                .chain(row.get::<Option<Duration>>("next_due")?)
                .min();
            let next_period = row.get("next_period")?;
            let events = row.get("events")?;
            let unread: i64 = row.get("unread")?;
            // `idle` returns `None` while a message is in flight, and otherwise a counter that grows with each message.
            // An unchanged counter proves that no message was in flight since the start of this function.
            let running = idle.is_none() || idle != self.inner.in_flight.idle();
            Ok(Unfinished {
                events,
                held: row.get("held")?,
                messages: row.get::<i64>("messages")?
                    + unread
                    + i64::try_from(in_memory).unwrap_or_default(),
                running,
                has_work: running
                    || events + unread + row.get::<i64>("ready")? > 0
                    || backlogs.iter().any(|backlog| backlog.pending > 0)
                    || [next_due, next_period].contains(&Some(Duration::ZERO)),
                next_due,
                next_period,
            })
        };
        let row = rows
            .first()
            .map(SqlRow)
            .ok_or(DbErr::RecordNotFound(String::new()));
        row.and_then(read_row)
            .map_err(|error| failed(FIND_UNFINISHED, &error))
    }

    /// Returns the query of [`unfinished`](Self::unfinished). The consumers that run on every instance have read the
    /// stream up to `read_seq`.
    fn unfinished_query(&self, read_seq: Option<i64>) -> Fragment {
        let tables = self.tables();
        let counts = tables
            .outboxes()
            .map(|(_, table)| sql!("(SELECT COUNT(*) FROM {table})"));
        let events = Fragment::join(counts, " + ");
        // A schedule always has a timer for its next period. That timer counts as work only once it is due, because the
        // work would otherwise never be finished.
        let is_relevant = sql!(
            "(timer_name IS NULL OR SUBSTR(timer_name, 1, \
             {SCHEDULE_PREFIX.len()}) <> '{SCHEDULE_PREFIX}' OR due_at <= {self.now()})"
        );
        let dead_blocks = "d.reason = 'dead' AND d.blocks_key = 1 \
                           AND (d.service IS NULL OR h.service IS NULL OR d.service = h.service)";
        // While no message is in flight, a running message is one whose process has crashed, or whose acknowledgement
        // was lost. The other messages of its queue can need its slot, so they are not ready until the slot expires.
        let crashed =
            sql!("(SELECT queue FROM {tables.queue_claim} WHERE {claims::is_running(self)})");
        let due_age = self.age("due_at");
        let period_age = self.age("period_at");
        let now = self.now();
        let schedule = &tables.schedule;
        let own = self.service.owns("service");
        let held = &tables.held;
        let letters = &tables.dead_letter;
        let queue = &tables.queue;
        let claim = &tables.queue_claim;
        sql!(
            "SELECT {events} AS events, (SELECT COUNT(*) FROM {held} AS h WHERE reason IN ('retrying', 'blocked', \
             'scheduled') AND {is_relevant} AND NOT EXISTS (\
               SELECT 1 FROM {held} AS d WHERE d.target = h.target AND d.ordering_key = h.ordering_key \
               AND {dead_blocks})) AS held, \
             (SELECT COUNT(*) FROM {tables.queue} WHERE state <> 'live') + (SELECT COUNT(*) \
             FROM {tables.queue_message} AS m WHERE NOT EXISTS (\
               SELECT 1 FROM {claim} AS c JOIN {claim} AS d ON d.chain = c.chain AND d.state = 'dead' \
               WHERE c.queue = m.queue AND c.seq = m.seq)) + (SELECT COUNT(*) FROM {letters} WHERE paced_by >= 0 \
               AND replay_at IS NOT NULL) AS messages, \
             (SELECT -MAX({due_age}) FROM (\
               SELECT due_at FROM {held} WHERE reason IN ('retrying', 'scheduled') AND {is_relevant} \
               UNION ALL SELECT due_at FROM {claim} WHERE state = 'active' AND deliveries > 0 \
                 AND (due_at > {now} OR queue NOT IN {crashed}) \
               UNION ALL SELECT replay_at FROM {letters} WHERE paced_by >= 0) AS d) AS next_due, \
             (SELECT -MAX({period_age}) FROM {schedule} \
               WHERE (state = 'set' OR state = 'spent' AND period_at > {now}) AND {own}) AS next_period, \
             (SELECT COUNT(*) FROM {tables.stream_message} WHERE seq > {read_seq.unwrap_or(i64::MAX)}) AS unread, \
             (SELECT COUNT(*) FROM {queue} WHERE (state <> 'live' OR delivered_seq < last_seq) \
               AND name NOT IN {crashed}) + \
             (SELECT COUNT(*) FROM {claim} WHERE state = 'active' AND due_at <= {now} AND queue NOT IN {crashed}) + \
             (SELECT COUNT(*) FROM {held} AS h WHERE reason = 'blocked' AND NOT EXISTS (\
               SELECT 1 FROM {held} AS d WHERE d.target = h.target AND d.ordering_key = h.ordering_key \
               AND (d.reason = 'retrying' OR {dead_blocks}))) AS ready"
        )
    }

    /// Migrates the tables with `upgrades` after the built-in ones. Tests use this to simulate a later release.
    ///
    /// # Errors
    ///
    /// As [`migrate`](Self::migrate).
    pub async fn migrate_with_upgrades(&self, upgrades: &[Upgrade]) -> Result<(), StoreError> {
        self.migrate_to(&[UPGRADES, upgrades].concat()).await
    }

    /// Returns the latest error of a handler whose message is still in the attempt log.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    pub async fn last_failure(&self) -> Result<Option<String>, StoreError> {
        let sql = sql!(
            "SELECT last_error FROM {self.tables().attempt} WHERE last_error IS NOT NULL ORDER BY last_failed_at DESC LIMIT 1"
        );
        self.fetch_one(FIND_UNFINISHED, self.statement(sql), |row| {
            row.get("last_error")
        })
        .await
    }

    /// Returns all messages that the broker in the database has stored, in their order.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    pub async fn published(&self) -> Result<Vec<WireMessage>, StoreError> {
        queue::all(self).await
    }

    /// Makes all consumers fetch now. A test calls this method after it has advanced the clock.
    pub fn wake_consumers(&self) {
        self.inner.subscriptions.wake_all();
    }

    /// Returns the time until the next delayed event is due. The periods of schedules do not count.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    pub async fn next_delayed_event(&self) -> Result<Option<Duration>, StoreError> {
        let due_age = self.age("due_at");
        let sql = sql!(
            "SELECT -MAX({due_age}) AS next_due FROM {self.tables().held} WHERE reason = 'scheduled' \
             AND (timer_name IS NULL OR timer_name NOT LIKE '{SCHEDULE_PREFIX}%')"
        );
        let due = self.fetch_one(FIND_UNFINISHED, self.statement(sql), |row| {
            row.get("next_due")
        });
        Ok(due.await?.flatten())
    }

    /// Makes each message that waits for a retry due now. No message may be in flight.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    pub async fn end_retry_delays(&self) -> Result<(), StoreError> {
        let sql = sql!(
            "UPDATE {self.tables().queue_claim} SET due_at = {self.now()} WHERE state = 'active' AND deliveries > 0"
        );
        self.execute("end the delays of retries", self.statement(sql))
            .await
            .map(drop)
    }

    /// Returns the held rows that match `filter`.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    pub async fn held(&self, filter: &HeldFilter) -> Result<Vec<HeldRow>, StoreError> {
        held::held(self, filter).await
    }

    /// Returns the held row with this id.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    pub async fn held_row(&self, id: i64) -> Result<Option<HeldRow>, StoreError> {
        held::row(self, id).await
    }

    /// Returns the throughput of the last hour. Each item has the consumer, the age in minutes, and the number of
    /// messages.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    pub async fn handled_by_minute(&self) -> Result<Vec<(String, u32, u64)>, StoreError> {
        let minutes = handled::by_minute(self).await?.into_iter();
        Ok(minutes
            .map(|throughput| {
                (
                    throughput.consumer,
                    throughput.minutes_ago,
                    throughput.count,
                )
            })
            .collect())
    }
}
