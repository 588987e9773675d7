//! A test's view of a store, and the faults that it can cause. No part of the public interface: the module `testing` of the
//! crate `outbox` is.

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
    db::{error::failed, pools::temporary::TemporaryTables, rows::Row},
    outbox::held,
    queue,
};

pub use crate::{
    schema::{Change, Upgrade},
    state::faults::Faults,
};

const LOOK: &str = "look for unfinished work";

/// The work that is not done yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unfinished {
    /// Events in the outboxes.
    pub events: i64,
    /// Events that are held, except dead ones, those that wait for a dead one, and periods of schedules that are not due.
    pub held: i64,
    /// Messages that wait for their consumers, except those that wait for a dead one.
    pub messages: i64,
    /// Whether a message was in flight during the statement.
    pub running: bool,
    /// Whether something can continue without the clock.
    pub has_work: bool,
    /// How long until the next delayed event or retry is due.
    pub next_due: Option<Duration>,
    /// How long until the next period of a schedule. Zero until the timer of the following period is set.
    pub next_period: Option<Duration>,
}

#[doc(hidden)]
impl SeaOrm {
    /// A store whose tables have a random prefix. They are dropped with its last clone.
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

    /// The prefix of the tables.
    #[must_use]
    pub fn table_prefix(&self) -> &str {
        let held = &self.tables().held;
        held.name.trim_end_matches(held.kind)
    }

    /// The faults that a test has caused.
    #[must_use]
    pub fn faults(&self) -> &Faults {
        &self.inner.faults
    }

    /// Reads with one statement, since events move from one table to the next.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    pub async fn unfinished(&self) -> Result<Unfinished, StoreError> {
        let idle = self.inner.in_flight.idle();
        // Before the statement, which then sees what their handlers have published.
        let tails = self.inner.subscriptions.broadcasts();
        let read_seq = tails.iter().map(|tail| tail.read_seq()).min();
        let backlogs: Vec<_> = tails.iter().map(|tail| tail.backlog()).collect();
        let in_memory: u64 = backlogs.iter().map(|it| it.pending + it.ack_pending).sum();
        let tables = self.tables();
        let outboxes: Vec<_> = tables
            .outboxes()
            .map(|(_, table)| format!("(SELECT COUNT(*) FROM {table})"))
            .collect();
        let counts = format!(
            "(timer_name IS NULL OR SUBSTR(timer_name, 1, {}) <> '{SCHEDULE_PREFIX}' OR due_at <= {})",
            SCHEDULE_PREFIX.len(),
            self.now()
        );
        let sql = format!(
            "SELECT {} AS events, (SELECT COUNT(*) FROM {held} AS h WHERE reason IN ('retrying', 'blocked', 'scheduled') AND {counts} AND NOT EXISTS (\
               SELECT 1 FROM {held} AS d WHERE d.target = h.target AND d.ordering_key = h.ordering_key \
               AND d.reason = 'dead' AND d.blocks_key = 1)) AS held, \
             (SELECT COUNT(*) FROM {} WHERE state <> 'live') + (SELECT COUNT(*) FROM {} AS m WHERE NOT EXISTS (\
               SELECT 1 FROM {claim} AS c JOIN {claim} AS d ON d.chain = c.chain AND d.state = 'dead' \
               WHERE c.queue = m.queue AND c.seq = m.seq)) + (SELECT COUNT(*) FROM {letters} WHERE paced_by >= 0 AND replay_at IS NOT NULL) AS messages, \
             (SELECT -MAX({}) FROM (\
               SELECT due_at FROM {held} WHERE reason IN ('retrying', 'scheduled') AND {counts} \
               UNION ALL SELECT due_at FROM {claim} WHERE state = 'active' AND deliveries > 0 \
               UNION ALL SELECT replay_at FROM {letters} WHERE paced_by >= 0) AS d) AS next_due, \
             (SELECT -MAX({period_age}) FROM {schedule} \
               WHERE (state = 'set' OR state = 'spent' AND period_at > {now}) AND {own}) AS next_period, \
             (SELECT COUNT(*) FROM {} WHERE seq > {}) AS unread, \
             (SELECT COUNT(*) FROM {queue} WHERE state <> 'live' OR delivered_seq < last_seq) + \
             (SELECT COUNT(*) FROM {claim} WHERE state = 'active' AND due_at <= {now}) + \
             (SELECT COUNT(*) FROM {held} AS h WHERE reason = 'blocked' AND NOT EXISTS (\
               SELECT 1 FROM {held} AS d WHERE d.target = h.target AND d.ordering_key = h.ordering_key \
               AND (d.reason = 'retrying' OR d.reason = 'dead' AND d.blocks_key = 1))) AS ready",
            outboxes.join(" + "),
            tables.queue,
            tables.queue_message,
            self.age("due_at"),
            tables.stream_message,
            read_seq.unwrap_or(i64::MAX),
            period_age = self.age("period_at"),
            now = self.now(),
            schedule = tables.schedule,
            own = self.service.owns("service"),
            held = tables.held,
            letters = tables.dead_letter,
            queue = tables.queue,
            claim = tables.queue_claim,
        );
        let found = self.query(LOOK, self.sql(&sql, vec![])).await?;
        let unfinished = found
            .first()
            .map(Row)
            .ok_or(DbErr::RecordNotFound(String::new()))
            .and_then(|row| {
                let retries = tails.iter().filter_map(|tail| tail.next_due());
                let next_due = retries
                    .chain(row.get::<Option<Duration>>("next_due")?)
                    .min();
                let next_period = row.get("next_period")?;
                let (events, unread) = (row.get("events")?, row.get::<i64>("unread")?);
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
                        || backlogs.iter().any(|it| it.pending > 0)
                        || [next_due, next_period].contains(&Some(Duration::ZERO)),
                    next_due,
                    next_period,
                })
            });
        unfinished.map_err(|error| failed(LOOK, &error))
    }

    /// Migrates as a later release would that has these upgrades.
    ///
    /// # Errors
    ///
    /// As [`migrate`](Self::migrate).
    pub async fn migrate_with_upgrades(&self, upgrades: &[Upgrade]) -> Result<(), StoreError> {
        self.migrate_to(upgrades).await
    }

    /// The latest error of a handler whose message is not given up.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    pub async fn last_failure(&self) -> Result<Option<String>, StoreError> {
        let sql = format!(
            "SELECT last_error FROM {} WHERE last_error IS NOT NULL ORDER BY last_failed_at DESC LIMIT 1",
            self.tables().attempt
        );
        self.fetch_one(LOOK, self.sql(&sql, vec![]), |row| row.get("last_error"))
            .await
    }

    /// All messages that the broker in the database has stored, in their order.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    pub async fn published(&self) -> Result<Vec<WireMessage>, StoreError> {
        queue::all(self).await
    }

    /// Lets all consumers look for messages now, because the clock was changed.
    pub fn look(&self) {
        self.inner.subscriptions.wake_all();
    }

    /// The held rows that match.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    pub async fn held(&self, filter: &HeldFilter) -> Result<Vec<HeldRow>, StoreError> {
        held::held(self, filter).await
    }

    /// One held row.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    pub async fn held_row(&self, id: i64) -> Result<Option<HeldRow>, StoreError> {
        held::row(self, id).await
    }

    /// The throughput of the last hour: the consumer, how many minutes ago, and the number of messages.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    pub async fn handled_by_minute(&self) -> Result<Vec<(String, u32, u64)>, StoreError> {
        let minutes = handled::by_minute(self).await?.into_iter();
        Ok(minutes
            .map(|it| (it.consumer, it.minutes_ago, it.count))
            .collect())
    }
}
