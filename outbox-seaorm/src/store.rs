//! The store: what its clones share, and how its own statements run.

use std::{
    collections::HashMap,
    fmt,
    pin::pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use outbox_core::{
    error::{StoreError, StoreErrorKind},
    failpoint::Failpoint,
};
use parking_lot::Mutex;
use sea_orm::{
    ConnectionTrait, DatabaseTransaction, DbBackend, DbErr, ExecResult, IsolationLevel,
    QueryResult, Statement, Value,
};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use uuid::Uuid;

#[cfg(feature = "replication")]
use crate::replication::Replication;
use crate::{
    batches::Batches,
    clock::Clock,
    connections::Connections,
    dialect::{self, Dialect},
    error::{failed, is_outdated, refused},
    guard,
    hints::Hints,
    in_flight::InFlight,
    outage_probe::Sentinel,
    queue::Subscriptions,
    retry::retried,
    rollback,
    tables::{Table, Tables},
};

/// Stores events through SeaORM, in PostgreSQL, MySQL, MariaDB or SQLite.
///
/// Cheap to clone. All clones share their connections.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use outbox_seaorm::SeaOrm;
///
/// let db = sea_orm::Database::connect("postgres://localhost/shop").await?;
/// let store = SeaOrm::new(db);
/// store.migrate().await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct SeaOrm {
    pub(crate) inner: Arc<Inner>,
}

/// Rows of two ids that wait for one statement.
pub(crate) type CoalescingQueue = Batches<(SeaOrm, (Uuid, Uuid)), bool>;

pub(crate) struct Inner {
    pub(crate) dialect: &'static dyn Dialect,
    /// Whether the server of the MySQL dialect is MariaDB. Known after the first publish.
    pub(crate) is_mariadb: OnceLock<bool>,
    pub(crate) tables: Tables,
    pub(crate) clock: Clock,
    pub(crate) message_retention: Duration,
    pub(crate) connections: Connections,
    pub(crate) sentinel: Sentinel,
    /// Rows that this process has moved to the held table.
    pub(crate) held: AtomicU64,
    /// Those to the broker in the database.
    pub(crate) subscriptions: Subscriptions,
    pub(crate) hints: Hints,
    /// One per consumer and statement.
    pub(crate) coalesced: Mutex<HashMap<String, CoalescingQueue>>,
    #[cfg(feature = "replication")]
    pub(crate) replication: Replication,
    #[cfg(feature = "testing")]
    pub(crate) faults: crate::faults::Faults,
    pub(crate) in_flight: InFlight,
    /// Why the connection cannot be used.
    pub(crate) problem: Option<&'static str>,
}

impl SeaOrm {
    /// Refuses a connection that cannot be used.
    pub(crate) fn check_connection(&self, operation: &'static str) -> Result<(), StoreError> {
        match self.inner.problem {
            Some(problem) => Err(refused(StoreErrorKind::Configuration, operation, problem)),
            None => Ok(()),
        }
    }

    pub(crate) fn dialect(&self) -> &'static dyn Dialect {
        self.inner.dialect
    }

    pub(crate) fn tables(&self) -> &Tables {
        &self.inner.tables
    }

    pub(crate) fn now(&self) -> String {
        self.inner.dialect.now(&self.inner.clock)
    }

    /// The present, for a condition on an indexed column.
    pub(crate) fn statement_time(&self) -> String {
        self.inner.dialect.statement_time(&self.inner.clock)
    }

    /// The expression for the moment that lies as far ahead as a parameter says, in microseconds.
    pub(crate) fn later(&self) -> String {
        self.dialect().later(&self.now(), "?")
    }

    pub(crate) fn outbox(
        &self,
        target: &str,
        operation: &'static str,
    ) -> Result<&Table, StoreError> {
        self.tables().outbox(target).ok_or_else(|| {
            let target: String = target.chars().take(80).collect();
            let message = format!("the store does not know the target {target:?}: add `.target({target:?})` to its builder");
            refused(StoreErrorKind::Configuration, operation, message)
        })
    }

    /// A comment that changes when many more rows are held than before. PostgreSQL keeps a plan for each text, and one
    /// that was made for an almost empty table reads all of it for each key.
    pub(crate) fn plan_hint(&self) -> String {
        let held = self.inner.held.load(Ordering::Relaxed);
        match self.dialect().backend() {
            DbBackend::Postgres => format!(" /* {} */", held.checked_ilog(8).unwrap_or_default()),
            _ => String::new(),
        }
    }

    /// A statement that all databases understand, with `?` for parameters.
    pub(crate) fn sql(&self, sql: &str, values: Vec<Value>) -> Statement {
        dialect::portable(self.dialect().backend(), sql, values)
    }

    /// Runs a statement outside any transaction, on the system pool.
    pub(crate) async fn execute(
        &self,
        operation: &'static str,
        statement: Statement,
    ) -> Result<ExecResult, StoreError> {
        let connections = &self.inner.connections;
        let _writer = connections.writer().await;
        let point = Failpoint::after(|| step(operation, &statement));
        let run = retried(connections, |db| {
            let statement = statement.clone();
            async move { db.execute_raw(statement).await }
        });
        let done = self.bounded(operation, run).await?;
        point.passed();
        Ok(done)
    }

    /// Runs a query outside any transaction, on the system pool.
    pub(crate) async fn query(
        &self,
        operation: &'static str,
        statement: Statement,
    ) -> Result<Vec<QueryResult>, StoreError> {
        let point = Failpoint::after(|| step(operation, &statement));
        let run = retried(&self.inner.connections, |db| {
            let statement = statement.clone();
            async move { db.query_all_raw(statement).await }
        });
        let rows = self.bounded(operation, run).await?;
        point.passed();
        Ok(rows)
    }

    /// Waits for an answer, but not for ever.
    pub(crate) async fn bounded<T>(
        &self,
        operation: &'static str,
        work: impl Future<Output = Result<T, DbErr>>,
    ) -> Result<T, StoreError> {
        match self.inner.connections.bounded(Duration::ZERO, work).await {
            Some(result) => result.map_err(|error| {
                if is_outdated(&error) {
                    self.inner.connections.renew();
                }
                failed(operation, &error)
            }),
            None => Err(overdue(operation)),
        }
    }
}

/// What a statement is to a test that kills the process after it.
pub(crate) fn step(operation: &str, statement: &Statement) -> String {
    let verb = statement.sql.split_whitespace().next().unwrap_or_default();
    format!("{operation}: {verb}")
}

pub(crate) fn overdue(operation: &'static str) -> StoreError {
    refused(
        StoreErrorKind::Unavailable,
        operation,
        "no answer within the statement time-out",
    )
}

impl SeaOrm {
    /// Begins a transaction on the handlers' connections, whose guard is still to be set.
    pub(crate) async fn begin_handling(
        &self,
        isolation: Option<IsolationLevel>,
    ) -> Result<DatabaseTransaction, StoreError> {
        let connections = &self.inner.connections;
        let (db, most) = (connections.consumers(), connections.most_consumers());
        let begin = move || guard::begin_unguarded(db.clone(), most, isolation);
        let begun = async {
            if connections.handlers_must_queue() {
                self.in_turn(begin).await
            } else {
                begin().await
            }
        };
        let begun = connections
            .bounded(connections.acquire_timeout(), begun)
            .await;
        begun.unwrap_or_else(|| Err(overdue(guard::BEGIN)))
    }

    /// Runs `begin`. On SQLite, the writers of this process begin in the order of their arrival, and wait for the write
    /// lock for as long as for a connection.
    pub(crate) async fn in_turn<F>(
        &self,
        begin: impl Fn() -> F + Send + 'static,
    ) -> Result<DatabaseTransaction, StoreError>
    where
        F: Future<Output = Result<DatabaseTransaction, StoreError>> + Send,
    {
        /// A turn ends after this time. A writer that waits for a connection must not block the connection's owner.
        const TURN: Duration = Duration::from_secs(1);
        const PAUSE: Duration = Duration::from_millis(5);
        if self.dialect().backend() != DbBackend::Sqlite {
            return begin().await;
        }
        let store = self.clone();
        // In a separate task. Otherwise a caller that stops polling would block the relay's writes.
        let waiting = tokio::spawn(async move {
            let connections = &store.inner.connections;
            let deadline =
                Instant::now() + connections.acquire_timeout().min(Duration::from_hours(24));
            loop {
                let turn = timeout_at(deadline, connections.writer()).await;
                let mut beginning = pin!(begin());
                let in_time = timeout(TURN, &mut beginning).await;
                drop(turn);
                let begun = match in_time {
                    Ok(begun) => begun,
                    Err(_) => beginning.await,
                };
                match begun {
                    Err(error)
                        if error.kind() == StoreErrorKind::Busy && Instant::now() < deadline =>
                    {
                        sleep(PAUSE).await
                    }
                    begun => return begun,
                }
            }
        });
        waiting.await.unwrap_or_else(|_| {
            let message = "the tokio runtime has ended, or the database driver panicked";
            Err(refused(StoreErrorKind::Unavailable, guard::BEGIN, message))
        })
    }

    /// What guards a transaction on the handlers' connections.
    pub(crate) fn handling_guard(&self) -> &'static str {
        self.dialect().guard(!self.inner.connections.shared())
    }

    /// Rolls a guarded transaction back, even if the caller is cancelled.
    pub(crate) async fn roll_back(
        &self,
        tx: DatabaseTransaction,
    ) -> Result<rollback::State, StoreError> {
        const ROLLBACK: &str = "roll a transaction back";
        let state = self
            .bounded(ROLLBACK, guard::uncancelled(rollback::end(tx)))
            .await?;
        Failpoint::after(|| format!("{ROLLBACK}: ROLLBACK")).passed();
        Ok(state)
    }

    /// After a time-out the COMMIT continues in the database, and its outcome is unknown.
    pub(crate) async fn committed(
        &self,
        commit: impl Future<Output = Result<(), StoreError>>,
    ) -> Result<(), StoreError> {
        #[cfg(feature = "testing")]
        if self.inner.faults.fails_commit() {
            // Rolls back.
            drop(commit);
            let message = "a test lets this commit fail";
            return Err(refused(StoreErrorKind::Unavailable, guard::COMMIT, message));
        }
        let done = self.inner.connections.bounded(Duration::ZERO, commit).await;
        done.unwrap_or_else(|| {
            let message = "no answer within the statement time-out";
            Err(refused(
                StoreErrorKind::CommitUnknown,
                guard::COMMIT,
                message,
            ))
        })
    }
}

impl fmt::Debug for SeaOrm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SeaOrm")
            .field("backend", &self.dialect().backend())
            .field(
                "targets",
                &self
                    .tables()
                    .outboxes()
                    .map(|(target, _)| target)
                    .collect::<Vec<_>>(),
            )
            .finish_non_exhaustive()
    }
}
