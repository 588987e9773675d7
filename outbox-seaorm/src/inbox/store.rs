//! Implements the engine's `InboxStore`, through which consumers record messages and attempts.

use std::{any::TypeId, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use outbox_core::{
    error::{StoreError, StoreErrorKind},
    store::{
        Aborted, Announcement, AttemptEnd, AttemptLog, CallFailure, CheckpointClaim,
        CheckpointCounts, EarlyEnd, HandledAges, InboxStore, InboxWriter, Interruption,
        KindVersion, MessageKey, OpenAttempt, PruneProgress, Recorded, RetryNote, SavedCheckpoint,
        SqlStatement, VersionRow, VersionTarget,
    },
};
use sea_orm::DatabaseConnection;
use uuid::Uuid;

use super::{
    attempt_log, cancel, checkpoint,
    coalesce::CoalescedStep,
    handler_commit, letter,
    look_up::{self, LOOK_UP},
    prune,
    record::{begin, finish_recording, record},
    replaced, shared_transaction, statement, versions,
};
use crate::{
    AnyTransaction, SeaOrm,
    db::{
        connection_limit,
        dialect::{Query, sql},
        driver::{SqlLibrary, for_each_database},
        error::{NESTED_BEGIN, OUT_OF_STEP, cause, find_code},
        guard,
        last_statements::LastStatements,
        pools::SessionFilter,
        rollback::StateAtRollback,
        row_security,
    },
    outbox::writer::Writer,
    store::CoalescedRow,
};

const RECORD_AFTER: &str = "record a handled message in the inbox";
const HANDLED: &str = "look for what a consumer has handled";

#[async_trait]
#[doc(hidden)]
impl InboxStore for SeaOrm {
    fn check_lendable(&self, wanted: TypeId) -> Result<(), String> {
        let backend = self.dialect().backend();
        SqlLibrary::lending(wanted, backend).map(drop).ok_or_else(|| {
            format!(
                "the database of the bus is {backend:?}: use SeaORM's `DatabaseTransaction`, or \
                 `sqlx::Transaction<'_, {backend:?}>`"
            )
        })
    }

    async fn record(
        &self,
        tx: &AnyTransaction,
        writer: &InboxWriter,
        messages: &[MessageKey],
    ) -> Result<Vec<Recorded>, StoreError> {
        let recorded = record(self, tx, writer, messages).await;
        finish_recording(self, recorded)
    }

    async fn record_statement(
        &self,
        writer: &InboxWriter,
        messages: &[MessageKey],
    ) -> Result<SqlStatement, StoreError> {
        statement::build(self, writer, messages).await
    }

    async fn begin_recorded(
        &self,
        writer: &InboxWriter,
        messages: &[MessageKey],
    ) -> Result<(AnyTransaction, Vec<Recorded>), StoreError> {
        let (tx, recorded) = begin(self, None, writer, messages, messages).await?;
        Ok((for_handler(self, writer, tx), recorded))
    }

    async fn commit_recorded(
        &self,
        tx: AnyTransaction,
        writer: &InboxWriter,
    ) -> Result<(), StoreError> {
        let renumbering = tx.keyed_events.as_ref().map(|events| {
            // outbox does not see the handler's statements.
            events.note_statement();
            LastStatements::renumbering(events)
        });
        let check = handler_commit::before_commit(self, writer);
        let last_statements = renumbering.unwrap_or_default().after(check);
        let commit = guard::commit(
            &self.connections,
            tx,
            last_statements,
            self.handling_reset(),
        );
        match self.committed(commit).await {
            // The handler is the cause, so the failure uses an attempt. The next attempt finds out whether it has committed.
            Err(error) if cause(&error).is_some_and(|cause| cause.says(OUT_OF_STEP)) => {
                Err(guard::lost(OUT_OF_STEP))
            }
            committed => committed,
        }
    }

    async fn abort(
        &self,
        tx: AnyTransaction,
        writer: &InboxWriter,
        failure: CallFailure,
    ) -> Result<Aborted, StoreError> {
        // The rollback has to wait for the handler's last statement, so that statement is cancelled after this time.
        const PATIENCE: Duration = Duration::from_millis(500);
        let session = writer.session().map(SessionFilter);
        let waited_for_lock = match &session {
            Some(session) if failure != CallFailure::Other => {
                let check = Box::pin(session.waits_for_lock(&self.connections.monitor));
                check.await.unwrap_or(false)
            }
            _ => false,
        };
        let rollback: BoxFuture<'_, _> = Box::pin(self.roll_back(tx));
        let state = match session {
            Some(session) => {
                let watchdog = &self.connections.watchdog;
                Box::pin(watchdog.cancel_after(PATIENCE, &session, rollback)).await?
            }
            None => rollback.await?,
        };
        Ok(Aborted {
            early_end: early_end(self, state, failure),
            waited_for_lock,
        })
    }

    fn is_partial_outage(&self, error: &(dyn std::error::Error + 'static)) -> bool {
        find_code(error).is_some_and(|code| code.is_partial_outage())
    }

    fn shows_ended_transaction(&self, error: &StoreError) -> Option<EarlyEnd> {
        if error.kind() != StoreErrorKind::TransactionLost || !self.has_autocommit() {
            return None;
        }
        let cause = cause(error)?;
        if cause.says(NESTED_BEGIN) {
            return Some(EarlyEnd::NestedBegin);
        }
        // PostgreSQL, MySQL and SQLite report with these codes that a savepoint does not exist.
        matches!(cause.code(), Some("25P01" | "3B001" | "1305" | "1"))
            .then_some(EarlyEnd::Statement)
    }

    fn is_pool(state: TypeId) -> bool {
        fn is<Pool: 'static>(state: TypeId) -> bool {
            [
                TypeId::of::<Pool>(),
                TypeId::of::<Arc<Pool>>(),
                TypeId::of::<&Pool>(),
            ]
            .contains(&state)
        }
        macro_rules! check {
            ($database:ident, $($other:ident),*) => {
                if is::<sqlx::Pool<sqlx::$database>>(state) {
                    return true;
                }
            };
        }
        for_each_database!(check);
        is::<DatabaseConnection>(state)
    }

    async fn try_record(&self, writer: &InboxWriter, messages: &[MessageKey]) -> bool {
        self.coalesced(
            RECORD_AFTER,
            CoalescedStep::Record(writer.server()),
            writer.consumer(),
            coalesced_rows(messages),
        )
        .await
    }

    fn handler_connections(&self) -> usize {
        self.connections.handler_budget() as usize
    }

    fn has_single_writer(&self) -> bool {
        self.dialect().has_single_writer()
    }

    async fn check_settings(&self) -> Result<Option<String>, StoreError> {
        match row_security::check(self).await? {
            None => connection_limit::check(self, &self.inner.limit_warning).await,
            problem => Ok(problem),
        }
    }

    async fn is_announced(
        &self,
        tx: Option<&AnyTransaction>,
        consumer: &str,
        message: MessageKey,
    ) -> Result<bool, StoreError> {
        let tx = tx.map(|tx| tx as &dyn Query);
        letter::is_announced(self, tx, consumer, message).await
    }

    async fn look_up(
        &self,
        consumer: &str,
        messages: &[MessageKey],
    ) -> Result<Vec<Recorded>, StoreError> {
        let rows = coalesced_rows(messages);
        let all_are_new = self
            .coalesced(LOOK_UP, CoalescedStep::CheckIsNew, consumer, rows)
            .await;
        if all_are_new {
            return Ok(vec![Recorded::New; messages.len()]);
        }
        look_up::look_up(self, consumer, messages).await
    }

    async fn marked_for_cancellation(
        &self,
        consumer: &str,
        messages: &[MessageKey],
    ) -> Result<Vec<MessageKey>, StoreError> {
        cancel::marked(self, None, consumer, messages).await
    }

    async fn record_cancelled(
        &self,
        consumer: &str,
        message: MessageKey,
        outcome: Option<&Announcement>,
    ) -> Result<bool, StoreError> {
        cancel::record(self, consumer, message, outcome).await
    }

    async fn claim_checkpoint(
        &self,
        claim: &CheckpointClaim,
    ) -> Result<Result<SavedCheckpoint, Interruption>, StoreError> {
        checkpoint::claim(self, claim).await
    }

    async fn write_checkpoint(
        &self,
        tx: Writer<'_>,
        claim: &CheckpointClaim,
        number: i64,
        value: &[u8],
    ) -> Result<Result<u64, Interruption>, StoreError> {
        checkpoint::write(self, tx, claim, number, value).await
    }

    async fn checkpoint_counts(
        &self,
        consumer: &str,
        message: MessageKey,
    ) -> Result<CheckpointCounts, StoreError> {
        checkpoint::counts(self, consumer, message).await
    }

    async fn forgive_attempts(
        &self,
        consumer: &str,
        id: Uuid,
        number: i64,
    ) -> Result<(), StoreError> {
        attempt_log::forgive(self, consumer, id, number).await
    }

    async fn delete_checkpoint(&self, claim: &CheckpointClaim) -> Result<(), StoreError> {
        checkpoint::delete(self, claim).await
    }

    async fn record_replaced(
        &self,
        consumer: &str,
        messages: &[MessageKey],
    ) -> Result<(), StoreError> {
        replaced::record(self, consumer, messages).await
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

    /// Returns the ages of the consumer's oldest and latest rows in the inbox and the attempt log.
    ///
    /// The latest row of each table is read first, because it is found at once if the consumer was active recently. If
    /// there is none, the search for the oldest row is skipped.
    async fn handled(&self, consumer: &str) -> Result<Option<HandledAges>, StoreError> {
        let tables = self.tables();
        let consumer = self.service.qualify(consumer);
        let mut ages: Vec<Duration> = Vec::new();
        for (table, column) in [
            (&tables.inbox, "processed_at"),
            (&tables.attempt, "first_failed_at"),
        ] {
            for order in ["DESC", "ASC"] {
                let statement = self.statement(sql!(
                    "SELECT {self.age(column)} AS age FROM {table} WHERE consumer = ${consumer} AND {column} IS NOT NULL \
                     ORDER BY {column} {order} LIMIT 1"
                ));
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
    ) -> Result<(AnyTransaction, Vec<Recorded>), StoreError> {
        let (tx, recorded) = shared_transaction::begin_shared(self, writer, messages).await?;
        Ok((for_handler(self, writer, tx), recorded))
    }

    async fn renew_guard(
        &self,
        tx: &AnyTransaction,
        writer: &InboxWriter,
        next: Option<MessageKey>,
        lock_wait: Option<Duration>,
    ) -> Result<Option<Recorded>, StoreError> {
        shared_transaction::renew_guard(self, tx, writer, next, lock_wait).await
    }

    async fn unrecord(
        &self,
        tx: &AnyTransaction,
        writer: &InboxWriter,
        skipped: &[MessageKey],
    ) -> Result<(), StoreError> {
        shared_transaction::unrecord(self, tx, writer, skipped).await
    }

    async fn attempt_log(&self, consumer: &str, id: Uuid) -> Result<AttemptLog, StoreError> {
        attempt_log::attempt_log(self, consumer, id).await
    }

    async fn copy_attempt_log(
        &self,
        consumer: &str,
        id: Uuid,
        heir: Uuid,
    ) -> Result<(), StoreError> {
        attempt_log::copy_log(self, consumer, id, heir).await
    }

    async fn open_attempt(
        &self,
        consumer: &str,
        id: Uuid,
        attempt: &OpenAttempt,
    ) -> Result<bool, StoreError> {
        attempt_log::open_attempt(self, consumer, id, attempt).await
    }

    async fn renew_attempt(
        &self,
        consumer: &str,
        id: Uuid,
        attempt: &OpenAttempt,
    ) -> Result<(), StoreError> {
        attempt_log::renew_attempt(self, consumer, id, attempt).await
    }

    async fn lock_attempts(
        &self,
        consumer: &str,
        id: Uuid,
        attempt: &OpenAttempt,
    ) -> Result<bool, StoreError> {
        attempt_log::lock(self, consumer, id, attempt).await
    }

    async fn unlock_attempts(&self, consumer: &str, id: Uuid, own: Uuid) -> Result<(), StoreError> {
        attempt_log::unlock(self, consumer, id, own).await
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

    async fn note_failures(
        &self,
        inbox: &str,
        message: MessageKey,
        attempts: u32,
        error: &str,
    ) -> Result<(), StoreError> {
        super::failures::note(self, inbox, message, attempts, error).await
    }

    async fn clear(&self, consumer: &str, id: Uuid, own: Option<Uuid>) -> Result<(), StoreError> {
        attempt_log::clear(self, consumer, id, own).await
    }

    async fn versions(
        &self,
        tx: Writer<'_>,
        consumer: &str,
        names: [&str; 2],
    ) -> Result<Vec<VersionRow>, StoreError> {
        versions::read(self, tx, consumer, names).await
    }

    async fn set_version(
        &self,
        tx: Writer<'_>,
        consumer: &str,
        target: &VersionTarget,
        applied: &KindVersion,
        tenant: Option<Uuid>,
    ) -> Result<(), StoreError> {
        versions::write(self, tx, consumer, target, applied, tenant).await
    }
}

/// Prepares the end of `tx` for what its handler can do: cancel a statement, and publish events with a key.
fn for_handler(store: &SeaOrm, writer: &InboxWriter, mut tx: AnyTransaction) -> AnyTransaction {
    tx.hang_watch = store
        .connections
        .hang_watch(writer.session().map(SessionFilter));
    let events = tx.keyed_events.insert(Arc::default());
    events.lend(store.connections.user());
    tx
}

/// Decides whether a failed handler's transaction had ended, so that some of its statements may have committed.
fn early_end(store: &SeaOrm, state: StateAtRollback, failure: CallFailure) -> Option<EarlyEnd> {
    let may_have_committed = match (state, failure) {
        (StateAtRollback::Open, _) => false,
        // The transaction has ended because a statement was cancelled. A cancelled handler has sent nothing afterwards.
        (StateAtRollback::Interrupted | StateAtRollback::EndedByDriver, CallFailure::Cancelled) => {
            false
        }
        (StateAtRollback::EndedByDriver, _) => store.has_autocommit(),
        // The database has probably ended the transaction at the handler's error. But on a database where errors never
        // do that, the handler must have ended the transaction.
        (_, CallFailure::Database) => !store.dialect().errors_can_end_transaction(),
        _ => store.has_autocommit(),
    };
    may_have_committed.then_some(match state {
        StateAtRollback::EndedByDriver => EarlyEnd::NestedBegin,
        _ => EarlyEnd::Statement,
    })
}

fn coalesced_rows(messages: &[MessageKey]) -> Vec<CoalescedRow> {
    messages.iter().map(CoalescedRow::of).collect()
}
