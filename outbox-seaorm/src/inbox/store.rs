//! The inbox as the consumers see it.

use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use outbox_core::{
    error::{StoreError, StoreErrorKind},
    failpoint::Failpoint,
    store::{
        Aborted, AttemptEnd, AttemptLog, AttemptStart, CallFailure, HandledAges, InboxStore,
        InboxWriter, MessageKey, PruneProgress, Recorded, RetryNote,
    },
};
use sea_orm::{DatabaseTransaction, DbBackend};
use uuid::Uuid;

use super::{
    attempt_log,
    coalesce::Step,
    handler_commit, prune,
    record::{RECORD, begin, by_id, record, row},
    shared_transaction, versions,
};
use crate::{
    SeaOrm,
    db::{
        connection_limit,
        error::{DatabaseError, cause, failed, find_code},
        guard,
        pools::SessionFilter,
        rollback::StateAtRollback,
        row_security,
    },
};

const RECORD_AFTER: &str = "record a handled message in the inbox";
const LOOK_UP: &str = "look messages up in the inbox";
const HANDLED: &str = "look for what a consumer has handled";

#[async_trait]
#[doc(hidden)]
impl InboxStore for SeaOrm {
    async fn record(
        &self,
        tx: &DatabaseTransaction,
        writer: &InboxWriter,
        messages: &[MessageKey],
    ) -> Result<Vec<Recorded>, StoreError> {
        let recorded = record(self, tx, writer, messages).await;
        let recorded = recorded.map_err(|error| {
            self.connections.replace_if_stale(&error);
            failed(RECORD, &error)
        })?;
        Failpoint::after(|| format!("{RECORD}: INSERT")).passed();
        Ok(recorded)
    }

    async fn begin_recorded(
        &self,
        writer: &InboxWriter,
        messages: &[MessageKey],
    ) -> Result<(DatabaseTransaction, Vec<Recorded>), StoreError> {
        begin(self, None, writer, messages).await
    }

    async fn commit_recorded(
        &self,
        tx: DatabaseTransaction,
        writer: &InboxWriter,
    ) -> Result<(), StoreError> {
        let last = handler_commit::before_commit(self, writer);
        self.committed(guard::commit(
            &self.connections,
            tx,
            last,
            self.handling_reset(),
        ))
        .await
    }

    async fn abort(
        &self,
        tx: DatabaseTransaction,
        writer: &InboxWriter,
        failure: CallFailure,
    ) -> Result<Aborted, StoreError> {
        // The rollback waits behind the handler's last statement.
        const PATIENCE: Duration = Duration::from_millis(500);
        let session = writer.session().map(SessionFilter);
        let waited_for_lock = match &session {
            Some(session) if failure != CallFailure::Other => {
                let waits = Box::pin(session.waits_for_lock(&self.connections.monitor));
                waits.await.unwrap_or(false)
            }
            _ => false,
        };
        let rollback: BoxFuture<'_, _> = Box::pin(self.roll_back(tx));
        let state = match session {
            Some(session) => {
                Box::pin(
                    self.connections
                        .watchdog
                        .cancel_after(PATIENCE, &session, rollback),
                )
                .await?
            }
            None => rollback.await?,
        };
        let had_ended = match (state, failure) {
            (StateAtRollback::Open, _) | (StateAtRollback::Interrupted, CallFailure::Cancelled) => {
                false
            }
            // The other databases end a transaction at some errors.
            (_, CallFailure::Database) => self.dialect().backend() == DbBackend::Postgres,
            _ => self.has_autocommit(),
        };
        Ok(Aborted {
            had_ended,
            waited_for_lock,
        })
    }

    fn is_partial_outage(&self, error: &(dyn std::error::Error + 'static)) -> bool {
        find_code(error).is_some_and(|code| code.is_partial_outage())
    }

    fn is_autocommit(&self, error: &StoreError) -> bool {
        let code = cause(error).and_then(DatabaseError::code);
        // The codes of PostgreSQL, MySQL and SQLite for a savepoint that does not exist.
        let is_guard_gone = matches!(code, Some("25P01" | "3B001" | "1305" | "1"));
        is_guard_gone && error.kind() == StoreErrorKind::TransactionLost && self.has_autocommit()
    }

    async fn try_record(&self, consumer: &str, messages: &[MessageKey]) -> bool {
        self.coalesced(
            RECORD_AFTER,
            Step::Record,
            consumer,
            messages.iter().map(row).collect::<Vec<_>>(),
        )
        .await
    }

    fn handler_connections(&self) -> usize {
        self.connections.handler_budget() as usize
    }

    fn has_single_writer(&self) -> bool {
        self.dialect().backend() == DbBackend::Sqlite
    }

    async fn check_settings(&self) -> Result<Option<String>, StoreError> {
        match row_security::check(self).await? {
            None => connection_limit::check(self, &self.inner.limit_warning).await,
            problem => Ok(problem),
        }
    }

    async fn look_up(
        &self,
        consumer: &str,
        messages: &[MessageKey],
    ) -> Result<Vec<Recorded>, StoreError> {
        let rows: Vec<_> = messages.iter().map(row).collect();
        if self.coalesced(LOOK_UP, Step::IsNew, consumer, rows).await {
            return Ok(vec![Recorded::New; messages.len()]);
        }
        let ids = messages
            .iter()
            .flat_map(|message| [message.id(), message.id_in_source()]);
        let Some(statement) = self.fingerprints(consumer, ids) else {
            return Ok(Vec::new());
        };
        let found = by_id(&self.query(LOOK_UP, statement).await?)
            .map_err(|error| failed(LOOK_UP, &error))?;
        let known = |message: &MessageKey| {
            let under = |id| {
                found
                    .get(&id)
                    .map_or(Some(Recorded::New), |row| row.compare(message))
            };
            under(message.id())
                .or_else(|| under(message.id_in_source()))
                .unwrap_or(Recorded::ReusedId)
        };
        Ok(messages.iter().map(known).collect())
    }

    async fn prune(
        &self,
        consumers: &[String],
        age: Duration,
        limit: u32,
        pruned: &mut PruneProgress,
    ) -> Result<(), StoreError> {
        prune::prune(self, consumers, age, limit, pruned).await
    }

    /// Looks for the latest row first, which is found at once if the consumer was active recently.
    async fn handled(&self, consumer: &str) -> Result<Option<HandledAges>, StoreError> {
        let (tables, consumer) = (self.tables(), self.service.qualify(consumer));
        let mut ages: Vec<Duration> = Vec::new();
        for (table, column) in [
            (&tables.inbox, "processed_at"),
            (&tables.attempt, "first_failed_at"),
        ] {
            for order in ["DESC", "ASC"] {
                let sql = format!(
                    "SELECT {} AS age FROM {table} WHERE consumer = ? AND {column} IS NOT NULL \
                     ORDER BY {column} {order} LIMIT 1",
                    self.age(column)
                );
                let statement = self.sql(&sql, vec![consumer.as_str().into()]);
                let Some(age) = self
                    .fetch_one(HANDLED, statement, |row| row.get("age"))
                    .await?
                else {
                    break;
                };
                ages.push(age);
            }
        }
        let extremes = ages.iter().max().zip(ages.iter().min());
        Ok(extremes.map(|(&oldest, &latest)| HandledAges { oldest, latest }))
    }

    async fn begin_shared(
        &self,
        writer: &InboxWriter,
        messages: &[MessageKey],
    ) -> Result<(DatabaseTransaction, Vec<Recorded>), StoreError> {
        shared_transaction::begin_shared(self, writer, messages).await
    }

    async fn checkpoint(
        &self,
        tx: &DatabaseTransaction,
        writer: &InboxWriter,
        next: Option<MessageKey>,
        lock_wait: Option<Duration>,
    ) -> Result<Option<Recorded>, StoreError> {
        shared_transaction::checkpoint(self, tx, writer, next, lock_wait).await
    }

    async fn unrecord(
        &self,
        tx: &DatabaseTransaction,
        writer: &InboxWriter,
        skipped: &[MessageKey],
    ) -> Result<(), StoreError> {
        shared_transaction::unrecord(self, tx, writer, skipped).await
    }

    async fn attempt_log(&self, consumer: &str, id: Uuid) -> Result<AttemptLog, StoreError> {
        attempt_log::attempt_log(self, consumer, id).await
    }

    async fn start_attempt(
        &self,
        consumer: &str,
        id: Uuid,
        start: &AttemptStart,
    ) -> Result<bool, StoreError> {
        attempt_log::start_attempt(self, consumer, id, start).await
    }

    async fn renew_attempt(
        &self,
        consumer: &str,
        id: Uuid,
        start: &AttemptStart,
    ) -> Result<(), StoreError> {
        attempt_log::renew_attempt(self, consumer, id, start).await
    }

    async fn finish_attempt(
        &self,
        consumer: &str,
        id: Uuid,
        end: &AttemptEnd,
    ) -> Result<AttemptLog, StoreError> {
        attempt_log::finish_attempt(self, consumer, id, end).await
    }

    async fn note_retry(
        &self,
        consumer: &str,
        id: Uuid,
        note: &RetryNote,
    ) -> Result<(), StoreError> {
        attempt_log::note_retry(self, consumer, id, note).await
    }

    async fn clear(&self, consumer: &str, id: Uuid, own: Option<Uuid>) -> Result<(), StoreError> {
        attempt_log::clear(self, consumer, id, own).await
    }

    async fn version(
        &self,
        tx: &DatabaseTransaction,
        consumer: &str,
        entity: &str,
    ) -> Result<u64, StoreError> {
        versions::version(self, tx, consumer, entity).await
    }

    async fn set_version(
        &self,
        tx: &DatabaseTransaction,
        consumer: &str,
        entity: &str,
        applied: u64,
        version: u64,
    ) -> Result<(), StoreError> {
        versions::set_version(self, tx, consumer, entity, applied, version).await
    }
}
