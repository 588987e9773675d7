//! Reads the rows that record the lives of messages. Each query finds its rows by an index on the messages' ids.

use std::{collections::HashMap, time::SystemTime};

use outbox_core::{broker::DeadReason, error::StoreError};
use sea_orm::DbErr;
use uuid::Uuid;

use super::state::{AttemptFact, LetterFact, MessageState};
use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, padded, sql},
        index_scan::unindexed,
        rows::SqlRow,
        tenant::{and_fits, differs_in},
    },
    inbox::{discard::can_yield, outcome::InboxOutcome},
};

pub(super) const READ: &str = "read the state of messages";

/// A row of the service, with the message and the consumer or inbox to which it belongs.
pub(super) struct Owned<T> {
    pub(super) id: Uuid,
    pub(super) consumer: String,
    pub(super) row: T,
}

/// A row of `outbox_job`: a checkpoint, a cancellation, or the message that follows a cancellation.
pub(super) struct JobRow {
    pub(super) kind: String,
    pub(super) attempt_id: Uuid,
    pub(super) owner: Option<Uuid>,
}

/// The failures of a message, as the attempt log, its dead letter or its held row has them.
#[derive(Clone, Default)]
pub(super) struct Failures {
    pub(super) attempts: u32,
    pub(super) last_error: Option<String>,
    pub(super) due_at: Option<SystemTime>,
}

/// A row of the attempt log.
pub(super) struct AttemptRow {
    pub(super) log_id: Uuid,
    pub(super) fact: AttemptFact,
    pub(super) failures: Failures,
}

pub(super) struct EndedMessage {
    pub(super) end: MessageState,
    /// The message has had no effect, so a later one with its id can take its row.
    pub(super) can_yield: bool,
}

/// The queries for a page of messages. They leave out the rows of other services, and of other tenants than `tenant`.
pub(super) struct RowReader<'a> {
    pub(super) store: &'a SeaOrm,
    pub(super) ids: &'a [Uuid],
    pub(super) tenant: Option<Uuid>,
}

impl RowReader<'_> {
    pub(super) async fn jobs(&self) -> Result<Vec<Owned<JobRow>>, StoreError> {
        let and_own = and_fits("job_tenant", self.tenant);
        let select = sql!(
            "SELECT message_id, consumer, kind, attempt_id, owner FROM {self.store.tables().job} \
             WHERE message_id IN ({self.list()}){and_own}"
        );
        self.fetch(select, |row| {
            Ok(Some(JobRow {
                kind: row.get("kind")?,
                attempt_id: row.get("attempt_id")?,
                owner: row.get("owner")?,
            }))
        })
        .await
    }

    /// The attempt log has a message's own id only after a failure. So `log_ids` leads from the log's ids to the messages'.
    pub(super) async fn attempts(
        &self,
        log_ids: &HashMap<Uuid, Uuid>,
    ) -> Result<Vec<Owned<AttemptRow>>, StoreError> {
        let store = self.store;
        let due_at = store.micros("next_attempt_at");
        let and_own = and_fits("attempt_tenant", self.tenant);
        let select = |column: &'static str, ids: Fragment| {
            sql!(
                "SELECT {column} AS message_id, message_id AS log_id, consumer, attempts, last_error, event_id, {due_at} AS due, \
                 CASE WHEN exclusive_until > {store.now()} THEN 1 ELSE 0 END AS is_running FROM {store.tables().attempt} \
                 WHERE {column} IN ({ids}){and_own}"
            )
        };
        let in_log = Vec::from_iter(log_ids.keys().copied());
        let by_log_id = select("message_id", Fragment::list(padded(&in_log)));
        let by_own_id = select("event_id", self.list());
        let both = sql!("{by_log_id} UNION ALL {by_own_id}");
        let rows = self.fetch(both, |row| {
            let failures = Failures {
                attempts: row.get("attempts")?,
                last_error: row.get("last_error")?,
                due_at: row.get("due")?,
            };
            let has_failed =
                failures.last_error.is_some() || row.get::<Option<Uuid>>("event_id")?.is_some();
            let fact = match failures.due_at {
                _ if row.get("is_running")? => AttemptFact::Running,
                Some(_) => AttemptFact::Delayed,
                None if has_failed => AttemptFact::Failed,
                None => return Ok(None),
            };
            Ok(Some(AttemptRow {
                log_id: row.get("log_id")?,
                fact,
                failures,
            }))
        });
        let mut rows = rows.await?;
        for row in &mut rows {
            row.id = log_ids.get(&row.id).copied().unwrap_or(row.id);
        }
        Ok(rows)
    }

    pub(super) async fn letters(&self) -> Result<Vec<Owned<(LetterFact, Failures)>>, StoreError> {
        let is_kept = unindexed(&sql!("state IN ('dead', 'replaying', 'discarded')"));
        let headers = self.tenant.map_or("", |_| ", headers");
        let select = sql!(
            "SELECT message_id, consumer, state, reason, attempts, error{headers} FROM {self.store.tables().dead_letter} \
             WHERE message_id IN ({self.list()}) AND {is_kept}"
        );
        self.fetch(select, |row| {
            if self.tenant.is_some() && differs_in(&row.get::<String>("headers")?, self.tenant) {
                return Ok(None);
            }
            let letter = match row.get::<String>("state")?.as_str() {
                "replaying" => LetterFact::Replaying,
                "discarded" => LetterFact::Discarded,
                _ if DeadReason::from_name(&row.get::<String>("reason")?)
                    .is_some_and(DeadReason::shares_id) =>
                {
                    LetterFact::ReusedId
                }
                _ => LetterFact::Dead,
            };
            Ok(Some((
                letter,
                Failures {
                    attempts: row.get("attempts")?,
                    last_error: row.get("error")?,
                    due_at: None,
                },
            )))
        })
        .await
    }

    pub(super) async fn inbox(&self) -> Result<Vec<Owned<EndedMessage>>, StoreError> {
        let and_own = and_fits("inbox_tenant", self.tenant);
        let select = sql!(
            "SELECT message_id, consumer, CASE WHEN discarded = {InboxOutcome::Handled} THEN 1 ELSE 0 END AS is_handled, \
             CASE WHEN discarded = {InboxOutcome::Replaced} THEN 1 ELSE 0 END AS is_replaced, \
             CASE WHEN discarded = {InboxOutcome::Cancelled} THEN 1 ELSE 0 END AS is_cancelled, \
             CASE WHEN {can_yield()} THEN 1 ELSE 0 END AS can_yield \
             FROM {self.store.tables().inbox} WHERE message_id IN ({self.list()}){and_own} \
             AND (unfinished = 0 OR discarded <> {InboxOutcome::Handled})"
        );
        self.fetch(select, |row| {
            let end = if row.get("is_handled")? {
                MessageState::Handled
            } else if row.get("is_replaced")? {
                MessageState::Replaced
            } else if row.get("is_cancelled")? {
                MessageState::Cancelled
            } else {
                MessageState::Discarded
            };
            Ok(Some(EndedMessage {
                end,
                can_yield: row.get("can_yield")?,
            }))
        })
        .await
    }

    /// Returns the erased messages from the audit log, each with its consumer. An event of the outbox has none.
    pub(super) async fn erasures(&self) -> Result<Vec<(Uuid, Option<String>)>, StoreError> {
        let store = self.store;
        let tables = store.tables();
        let is_own = store.service.owns("j.service");
        // With a join, the planner could read the whole audit log.
        let select = sql!(
            "SELECT m.message_id, m.consumer FROM {tables.audit_message} AS m \
             WHERE m.message_id IN ({self.list()}) AND m.state = 'changed' AND (\
                SELECT j.action FROM {tables.audit_log} AS j WHERE j.id = m.entry AND {is_own}\
             ) = 'erase'"
        );
        let erasures = store.fetch(READ, store.statement(select), |row| {
            let consumer: Option<String> = row.get("consumer")?;
            Ok((
                row.get("message_id")?,
                consumer.and_then(|name| Some(store.service.unqualify(&name)?.to_owned())),
            ))
        });
        erasures.await
    }

    fn list(&self) -> Fragment {
        Fragment::list(padded(self.ids))
    }

    async fn fetch<T: Send>(
        &self,
        select: Fragment,
        read: impl Fn(SqlRow<'_>) -> Result<Option<T>, DbErr> + Send + Sync,
    ) -> Result<Vec<Owned<T>>, StoreError> {
        let store = self.store;
        let rows = store.fetch(READ, store.statement(select), |row| {
            let qualified: String = row.get("consumer")?;
            let id = row.get("message_id")?;
            let own = store.service.unqualify(&qualified).zip(read(row)?);
            Ok(own.map(|(consumer, row)| Owned {
                id,
                consumer: consumer.to_owned(),
                row,
            }))
        });
        Ok(rows.await?.into_iter().flatten().collect())
    }
}
