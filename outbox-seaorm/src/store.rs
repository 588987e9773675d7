//! The store: what its clones share, and how its own statements run.

use std::{
    collections::HashMap,
    fmt,
    pin::pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};

use futures_util::FutureExt;
use outbox_core::{
    error::{StoreError, StoreErrorKind},
    failpoint::Failpoint,
    store::Lease,
};
use parking_lot::Mutex;
use sea_orm::{
    ConnectionTrait, DatabaseTransaction, DbBackend, DbErr, ExecResult, IsolationLevel,
    QueryResult, Statement, Value,
};
use tokio::{
    sync::OnceCell,
    time::{Instant, sleep, timeout, timeout_at},
};
use uuid::Uuid;

#[cfg(feature = "replication")]
use crate::replication::Replication;
use crate::{
    admin::handled_counts::HandledCounts,
    db::{
        batches::Batches,
        clock::{Clock, ManualClock},
        dialect::{self, Dialect},
        error::{DatabaseError, cause, failed, is_outdated, refused},
        guard,
        notify::Notifier,
        pools::Pools,
        retry::retried,
        rollback,
        rows::{Row, read_all},
        single_flight::SingleFlight,
    },
    queue::{Subscriptions, in_flight::InFlight},
    schema::tables::{Table, Tables},
    service::Service,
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
    pub(crate) service: Service,
}

/// Rows of two ids that wait for one statement.
pub(crate) type CoalescingQueue = Batches<(SeaOrm, (Uuid, Uuid)), bool>;

pub(crate) struct Inner {
    pub(crate) dialect: &'static dyn Dialect,
    /// Whether the server of the MySQL dialect is MariaDB. Known after the first publish.
    pub(crate) is_mariadb: OnceLock<bool>,
    pub(crate) tables: Tables,
    /// The id of the installation, and the name of its database.
    pub(crate) installation: OnceCell<(Uuid, String)>,
    pub(crate) clock: Clock,
    pub(crate) message_retention: Duration,
    pub(crate) connections: Arc<Pools>,
    /// Rows that this process has moved to the held table.
    pub(crate) held: AtomicU64,
    /// Those to the broker in the database.
    pub(crate) subscriptions: Subscriptions,
    pub(crate) notifier: Notifier,
    /// One per consumer and statement.
    pub(crate) coalesced: Mutex<HashMap<String, CoalescingQueue>>,
    pub(crate) single_flight: SingleFlight,
    /// The leases of idle transfers that wait for one statement.
    pub(crate) renewals: OnceLock<Batches<(SeaOrm, Lease), bool>>,
    pub(crate) handled: Mutex<HandledCounts>,
    #[cfg(feature = "replication")]
    pub(crate) replication: Replication,
    #[cfg(feature = "testing")]
    pub(crate) faults: crate::testing::faults::Faults,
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

    /// The expression for the time that a parameter gives in microseconds since 1970.
    pub(crate) fn time_parameter(&self) -> String {
        let epoch = Clock::Manual(ManualClock::new(SystemTime::UNIX_EPOCH));
        self.dialect().later(&self.dialect().now(&epoch), "?")
    }

    /// The expression for `time` in microseconds since 1970. NULL if `time` is.
    pub(crate) fn micros(&self, time: &str) -> String {
        format!(
            "CASE WHEN {time} IS NOT NULL THEN {} END",
            self.dialect().micros(time)
        )
    }

    /// The expression for the microseconds since `time`. NULL if `time` is.
    pub(crate) fn age(&self, time: &str) -> String {
        format!(
            "({} - {})",
            self.dialect().micros(&self.now()),
            self.micros(time)
        )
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

    /// Runs a query as [`query`](Self::query) does, and converts each row with `read`.
    pub(crate) async fn fetch<T>(
        &self,
        operation: &'static str,
        statement: Statement,
        read: impl FnMut(Row<'_>) -> Result<T, DbErr>,
    ) -> Result<Vec<T>, StoreError> {
        let rows = self.query(operation, statement).await?;
        read_all(&rows, read).map_err(|error| failed(operation, &error))
    }

    /// The same for a query with at most one row.
    pub(crate) async fn fetch_one<T>(
        &self,
        operation: &'static str,
        statement: Statement,
        read: impl FnMut(Row<'_>) -> Result<T, DbErr>,
    ) -> Result<Option<T>, StoreError> {
        Ok(self.fetch(operation, statement, read).await?.pop())
    }

    /// Reads the row with this `name` from a query that all callers of `operation` in this service share.
    ///
    /// The query has begun after `after`, at the time that is returned. Callers that poll pass this time to their next
    /// call, and count their pause from it. So they keep in step.
    pub(crate) async fn fetch_shared<T>(
        &self,
        operation: &'static str,
        sql: &str,
        (name, after): (&str, Instant),
        read: impl FnMut(Row<'_>) -> Result<T, DbErr>,
    ) -> Result<(Option<T>, Instant), StoreError> {
        let query = || {
            let (store, statement) = (self.clone(), self.sql(sql, vec![]));
            async move {
                let rows = store.query(operation, statement).await?;
                let names = read_all(&rows, |row| row.get::<String>("name"));
                let names = names.map_err(|error| failed(operation, &error))?;
                Ok(names.into_iter().zip(rows).collect())
            }
            .boxed()
        };
        let key = (operation, self.service.name().unwrap_or_default());
        let (rows, began) = self.inner.single_flight.get(key, after, query).await?;
        let found = read_all(
            rows.get(name).map(std::slice::from_ref).unwrap_or_default(),
            read,
        );
        Ok((
            found.map_err(|error| failed(operation, &error))?.pop(),
            began,
        ))
    }

    /// Runs an INSERT as [`execute`](Self::execute) does. `false` if it inserts nothing, or a unique key refuses the row.
    pub(crate) async fn insert_new(
        &self,
        operation: &'static str,
        mut insert: Statement,
    ) -> Result<bool, StoreError> {
        // PostgreSQL writes each error to its log.
        if insert.db_backend == DbBackend::Postgres {
            insert.sql.push_str(" ON CONFLICT DO NOTHING");
        }
        match self.execute(operation, insert).await {
            Err(error) if cause(&error).is_some_and(DatabaseError::is_duplicate) => Ok(false),
            done => done.map(|done| done.rows_affected() > 0),
        }
    }

    /// Changes a row, or inserts it if there is none. `false` if there is one that must not be changed.
    pub(crate) async fn upsert(
        &self,
        operation: &'static str,
        upsert: &Upsert,
    ) -> Result<bool, StoreError> {
        let update = async || {
            let done = self.execute(operation, upsert.update.clone()).await?;
            Ok::<_, StoreError>(done.rows_affected() > 0)
        };
        // Another process may insert the row in between; then the second UPDATE finds it.
        Ok(update().await?
            || self.insert_new(operation, upsert.insert.clone()).await?
            || update().await?)
    }

    /// Runs `work` even if the caller is cancelled. See [`Pools::limited`] for `limit`.
    pub(crate) async fn uncancelled<T: Send + 'static>(
        &self,
        operation: &'static str,
        limit: Option<Duration>,
        work: impl Future<Output = Result<T, DbErr>> + Send + 'static,
    ) -> Result<T, StoreError> {
        let work = self.inner.connections.limited(limit, work);
        self.bounded(operation, guard::uncancelled(work)).await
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

/// The UPDATE of a row, and the INSERT if there is none.
pub(crate) struct Upsert {
    pub(crate) update: Statement,
    pub(crate) insert: Statement,
}

/// The name of a statement for a test that kills the process after it.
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
        let pools = Arc::clone(connections);
        let begin = move || guard::begin_unguarded(Arc::clone(&pools), isolation);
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

    /// The statement that guards a transaction on the handlers' connections.
    pub(crate) fn handling_guard(&self) -> &'static str {
        self.dialect().guard(!self.inner.connections.shared())
    }

    /// Rolls a guarded transaction back, even if the caller is cancelled.
    pub(crate) async fn roll_back(
        &self,
        tx: DatabaseTransaction,
        limit: Option<Duration>,
    ) -> Result<rollback::State, StoreError> {
        const ROLLBACK: &str = "roll a transaction back";
        let state = self.uncancelled(ROLLBACK, limit, rollback::end(tx)).await?;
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
            .field("service", &self.service.name())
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
