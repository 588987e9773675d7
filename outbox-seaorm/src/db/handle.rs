//! The handle through which the store reaches its database. It builds statements, and runs them outside a transaction.

use std::{
    fmt,
    sync::{Arc, OnceLock, atomic::AtomicI64},
    time::{Duration, SystemTime},
};

use futures_util::{FutureExt, TryFutureExt, future::BoxFuture};
use outbox_core::{
    error::{StoreError, StoreErrorKind},
    failpoint::Failpoint,
};
use sea_orm::{ConnectionTrait, DbErr, ExecResult, QueryResult, Statement, Value};
use tokio::time::Instant;

use super::{
    clock::{Clock, ManualClock, duration_micros, time_micros},
    dialect::{Dialect, Fragment, SqlPiece, sql},
    error::{DatabaseError, cause, failed, is_untranslatable, overdue, refused},
    guard,
    pools::Pools,
    retry::retried,
    rows::{ReadRow, SqlRow, read_all},
    service::ServiceScope,
    single_flight::SingleFlight,
    tables::{Table, Tables},
    text::ascii,
    upstream::probe::Assumptions,
};

/// The future of a statement. It is boxed, because the compiler would otherwise copy the code for the connection and the
/// time-out into each caller.
pub(crate) type StoreFuture<'a, T> = BoxFuture<'a, Result<T, StoreError>>;

/// A database, as one service sees it. Clones share their connections.
#[derive(Clone)]
pub struct Db {
    pub(crate) dialect: &'static dyn Dialect,
    pub(crate) tables: Arc<Tables>,
    pub(crate) clock: Clock,
    pub(crate) service: ServiceScope,
    pub(crate) connections: Arc<Pools>,
    pub(crate) single_flight: Arc<SingleFlight>,
    /// The result of the [probe](Self::check_libraries), once one has ended.
    pub(crate) assumptions: Arc<OnceLock<Assumptions>>,
    /// The [server](super::failover) that this process has last seen, or 0.
    pub(crate) server_mark: Arc<AtomicI64>,
    /// The reason why the user's connection cannot be used, if there is one.
    pub(crate) problem: Option<&'static str>,
}

impl Db {
    /// Fails with a configuration error if the user's connection cannot be used.
    pub(crate) fn check_connection(&self, operation: &'static str) -> Result<(), StoreError> {
        match self.problem {
            Some(problem) => Err(refused(StoreErrorKind::Configuration, operation, problem)),
            None => Ok(()),
        }
    }

    pub(crate) fn dialect(&self) -> &'static dyn Dialect {
        self.dialect
    }

    pub(crate) fn tables(&self) -> &Tables {
        &self.tables
    }

    /// Returns the SQL expression for the present time.
    pub(crate) fn now(&self) -> Fragment {
        self.dialect.now(&self.clock)
    }

    /// Returns the expression for the present time in microseconds since 1970.
    pub(crate) fn now_micros(&self) -> Fragment {
        self.micros_or_zero(self.now())
    }

    /// Returns the expression for the start of the statement. Unlike [`now`](Self::now), it can limit an index scan.
    pub(crate) fn statement_time(&self) -> Fragment {
        self.dialect.statement_time(&self.clock)
    }

    /// Returns the expression for the present time plus the SQL expression `micros`, in microseconds.
    pub(crate) fn later(&self, micros: impl SqlPiece) -> Fragment {
        self.dialect().add_micros(&self.now(), &sql!("{micros}"))
    }

    /// Returns the expression for the present time plus `delay`.
    pub(crate) fn after(&self, delay: Duration) -> Fragment {
        self.shifted(&self.now(), duration_micros(delay))
    }

    /// Returns the expression for `time` plus `micros` microseconds.
    pub(crate) fn shifted(&self, time: &Fragment, micros: i64) -> Fragment {
        self.dialect().add_micros(time, &sql!("${micros}"))
    }

    /// Returns the expression for the time that is `micros` microseconds after 1970.
    pub(crate) fn time_at(&self, micros: i64) -> Fragment {
        self.time_of(&sql!("${micros}"))
    }

    /// Converts the SQL expression `micros`, in microseconds since 1970, to a time.
    pub(crate) fn time_of(&self, micros: &Fragment) -> Fragment {
        let epoch = Clock::Manual(ManualClock::new(SystemTime::UNIX_EPOCH));
        self.dialect()
            .add_micros(&self.dialect().now(&epoch), micros)
    }

    /// Returns the expression for `time`. Its value is NULL for `None`.
    pub(crate) fn timestamp(&self, time: impl Into<Option<SystemTime>>) -> Fragment {
        self.time_of(&sql!("${time.into().map(time_micros)}"))
    }

    /// Returns the expression for the time `age` before the start of the statement. It can limit an index scan.
    pub(crate) fn ago(&self, age: Duration) -> Fragment {
        self.shifted(&self.statement_time(), -duration_micros(age))
    }

    /// Returns the expression for `time` in microseconds since 1970. Its value is NULL if `time` is NULL.
    pub(crate) fn micros(&self, time: impl SqlPiece) -> Fragment {
        sql!("CASE WHEN {time} IS NOT NULL THEN {self.micros_or_zero(&time)} END")
    }

    /// Works like [`micros`](Self::micros), but the value is 0 if `time` is NULL.
    pub(crate) fn micros_or_zero(&self, time: impl SqlPiece) -> Fragment {
        self.dialect().micros(&sql!("{time}"))
    }

    /// Returns the expression for the microseconds since `time`. Its value is NULL if `time` is NULL.
    pub(crate) fn age(&self, time: impl SqlPiece) -> Fragment {
        sql!("({self.now_micros()} - {self.micros(time)})")
    }

    /// Returns the outbox table of `target`.
    pub(crate) fn outbox(
        &self,
        target: &str,
        operation: &'static str,
    ) -> Result<&Table, StoreError> {
        self.tables().outbox(target).ok_or_else(|| {
            let target: String = target.chars().take(80).collect();
            let message = format!(
                "the store does not know the target {target:?}: add `.target({target:?})` to its builder"
            );
            refused(StoreErrorKind::Configuration, operation, message)
        })
    }

    /// Builds a statement from SQL that all databases understand.
    pub(crate) fn statement(&self, fragment: Fragment) -> Statement {
        fragment.into_statement(self.dialect().backend())
    }

    /// Runs a statement outside any transaction, on the system pool, and [`with_ascii_fallback`].
    pub(crate) fn execute(
        &self,
        operation: &'static str,
        statement: Statement,
    ) -> StoreFuture<'_, ExecResult> {
        let run = move |statement| self.execute_exactly(operation, statement);
        with_ascii_fallback(statement, run).boxed()
    }

    async fn execute_exactly(
        &self,
        operation: &'static str,
        statement: Statement,
    ) -> Result<ExecResult, StoreError> {
        let connections = &self.connections;
        let _writer = connections.writer().await;
        let point = Failpoint::after(|| step(operation, &statement));
        let run = retried(connections, |db| {
            let statement = self.connections.tagged(statement.clone());
            async move { db.execute_raw(statement).await }
        });
        let done = self.bounded(operation, run).await?;
        point.passed();
        Ok(done)
    }

    /// Runs a query outside any transaction, on the system pool.
    pub(crate) fn query(
        &self,
        operation: &'static str,
        statement: Statement,
    ) -> StoreFuture<'_, Vec<QueryResult>> {
        Box::pin(async move {
            let point = Failpoint::after(|| step(operation, &statement));
            let run = retried(&self.connections, |db| {
                let statement = self.connections.tagged(statement.clone());
                async move { db.query_all_raw(statement).await }
            });
            let rows = self.bounded(operation, run).await?;
            point.passed();
            Ok(rows)
        })
    }

    /// Runs a query as [`query`](Self::query) does, and converts each row with `read`.
    pub(crate) fn fetch<'a, T: Send + 'a>(
        &'a self,
        operation: &'static str,
        statement: Statement,
        read: impl FnMut(SqlRow<'_>) -> Result<T, DbErr> + Send + 'a,
    ) -> StoreFuture<'a, Vec<T>> {
        read_result(operation, self.query(operation, statement), Box::new(read))
    }

    /// Runs a query that returns at most one row, and converts the row with `read`.
    pub(crate) fn fetch_one<'a, T: Send + 'a>(
        &'a self,
        operation: &'static str,
        statement: Statement,
        read: impl FnMut(SqlRow<'_>) -> Result<T, DbErr> + Send + 'a,
    ) -> StoreFuture<'a, Option<T>> {
        last_row(self.fetch(operation, statement, read))
    }

    /// Runs the query `sql`, or reuses a run of it, and reads the row whose column `name` equals `name`. All callers
    /// with the same `operation` and service can use the same run, and each takes its own row.
    ///
    /// Only a run that began later than `after` is reused. A caller that polls passes the result's `read_at` as the
    /// next `after`, and counts its pause from that time. All callers then poll at the same moments, and one query
    /// serves all.
    pub(crate) async fn fetch_shared<T>(
        &self,
        operation: &'static str,
        sql: &Fragment,
        name: &str,
        after: Instant,
        read: impl FnMut(SqlRow<'_>) -> Result<T, DbErr>,
    ) -> Result<SharedRow<T>, StoreError> {
        let query = || {
            let db = self.clone();
            let statement = self.statement(sql.clone());
            async move {
                let rows = db.query(operation, statement).await?;
                let names = read_all(&rows, |row| row.get::<String>("name"))
                    .map_err(|error| failed(operation, &error))?;
                Ok(names.into_iter().zip(rows).collect())
            }
            .boxed()
        };
        let service = self.service.name().unwrap_or_default();
        let shared = self
            .single_flight
            .get(operation, service, after, query)
            .await?;
        let own_row = shared
            .rows
            .get(name)
            .map(std::slice::from_ref)
            .unwrap_or_default();
        let mut found = read_all(own_row, read).map_err(|error| failed(operation, &error))?;
        Ok(SharedRow {
            row: found.pop(),
            read_at: shared.began,
        })
    }

    /// Runs an INSERT as [`execute`](Self::execute) does, and returns whether it has inserted a row. An existing row with the
    /// same `key` is no error.
    ///
    /// `key` lists the columns of a unique index. On PostgreSQL, a conflict in another index is an error. That happens, for
    /// example, after a sequence was reset.
    pub(crate) async fn insert_new(
        &self,
        operation: &'static str,
        insert: Statement,
        key: &str,
    ) -> Result<bool, StoreError> {
        let run = |insert| {
            self.execute(operation, insert)
                .map_ok(|done| done.rows_affected())
        };
        self.insert_new_with(insert, key, run).await
    }

    /// Works like [`insert_new`](Self::insert_new). `run` runs the INSERT, and returns the number of its rows.
    pub(crate) async fn insert_new_with<F: Future<Output = Result<u64, StoreError>>>(
        &self,
        mut insert: Statement,
        key: &str,
        run: impl FnOnce(Statement) -> F,
    ) -> Result<bool, StoreError> {
        let skip_clause = self.dialect().skip_duplicate_key(key);
        if let Some(clause) = &skip_clause {
            insert.sql.push(' ');
            insert.sql.push_str(clause);
        }
        match run(insert).await {
            Ok(rows) => Ok(rows > 0),
            // Without a skip clause, a duplicate is an error. It is a duplicate of `key`, because MySQL and SQLite
            // never generate an id that a row already has.
            Err(error)
                if skip_clause.is_none()
                    && cause(&error).is_some_and(DatabaseError::is_duplicate) =>
            {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// Updates a row, or inserts it if it is missing. Returns whether a row was written. The result is `false` if the
    /// row exists and the UPDATE's condition excludes it.
    pub(crate) async fn upsert(
        &self,
        operation: &'static str,
        upsert: &Upsert,
    ) -> Result<bool, StoreError> {
        let update = async || {
            let done = self.execute(operation, upsert.update.clone()).await?;
            Ok::<_, StoreError>(done.rows_affected() > 0)
        };
        if update().await? {
            return Ok(true);
        }
        if self
            .insert_new(operation, upsert.insert.clone(), upsert.key)
            .await?
        {
            return Ok(true);
        }
        // Another process may have inserted the row since the first UPDATE.
        update().await
    }

    /// Runs `work` to completion or to the statement time-out, even if the caller is cancelled.
    pub(crate) async fn uncancelled<T: Send + 'static>(
        &self,
        operation: &'static str,
        work: impl Future<Output = Result<T, DbErr>> + Send + 'static,
    ) -> Result<T, StoreError> {
        let work = self.connections.bounded_detached(None, work);
        self.bounded(operation, guard::uncancelled(work)).await
    }

    /// Waits for `work` for at most the statement time-out.
    ///
    /// Statements in the application's transaction need this limit too. A connection to MySQL may never answer again
    /// after the application has cancelled a statement on it.
    pub(crate) async fn within_timeout<T>(
        &self,
        operation: &'static str,
        work: impl Future<Output = Result<T, StoreError>> + Send,
    ) -> Result<T, StoreError> {
        let done = self.connections.bounded(Duration::ZERO, work).await;
        done.unwrap_or_else(|| Err(overdue(operation)))
    }

    /// Waits for `work` for at most the statement time-out, and converts its error.
    pub(crate) async fn bounded<T>(
        &self,
        operation: &'static str,
        work: impl Future<Output = Result<T, DbErr>> + Send,
    ) -> Result<T, StoreError> {
        match self.connections.bounded(Duration::ZERO, work).await {
            Some(result) => result.map_err(|error| {
                self.connections.replace_if_stale(&error);
                failed(operation, &error)
            }),
            None => Err(overdue(operation)),
        }
    }
}

/// Converts each row of `query` with `read`.
pub(super) fn read_result<'a, T: Send + 'a>(
    operation: &'static str,
    query: StoreFuture<'a, Vec<QueryResult>>,
    read: Box<ReadRow<'a, T>>,
) -> StoreFuture<'a, Vec<T>> {
    Box::pin(
        async move { read_all(&query.await?, read).map_err(|error| failed(operation, &error)) },
    )
}

fn last_row<'a, T: Send + 'a>(rows: StoreFuture<'a, Vec<T>>) -> StoreFuture<'a, Option<T>> {
    Box::pin(async move { Ok(rows.await?.pop()) })
}

/// Calls `run` with `statement`. If the database's encoding lacks a character of a text parameter, calls `run` again with
/// all texts as ASCII. Such a text is part of an error or a dead letter, which could otherwise never be recorded.
pub(crate) async fn with_ascii_fallback<T, F: Future<Output = Result<T, StoreError>>>(
    mut statement: Statement,
    run: impl Fn(Statement) -> F,
) -> Result<T, StoreError> {
    match run(statement.clone()).await {
        Err(error) if is_untranslatable(&error) => {}
        done => return done,
    }
    for value in statement.values.iter_mut().flat_map(|values| &mut values.0) {
        if let Value::String(Some(text)) = value {
            *text = ascii(text);
        }
    }
    run(statement).await
}

/// The result of [`Db::fetch_shared`].
pub(crate) struct SharedRow<T> {
    /// `None` if the query has returned no row with the requested name.
    pub(crate) row: Option<T>,
    /// The time at which the query began.
    pub(crate) read_at: Instant,
}

/// The statements of [`Db::upsert`]: an UPDATE of one row, and an INSERT for the case that the row is missing.
pub(crate) struct Upsert {
    pub(crate) update: Statement,
    pub(crate) insert: Statement,
    /// The columns of the row's primary key.
    pub(crate) key: &'static str,
}

/// Returns the name of the failpoint after a statement. Crash tests kill the process at each failpoint.
pub(crate) fn step(operation: &str, statement: &Statement) -> String {
    let verb = statement.sql.split_whitespace().next().unwrap_or_default();
    format!("{operation}: {verb}")
}

impl fmt::Debug for Db {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Db").finish_non_exhaustive()
    }
}
