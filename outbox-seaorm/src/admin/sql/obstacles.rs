//! Finds out why a database that responds cannot do the service's work: it is read-only, a lock is held, or a limit is
//! reached.

use std::time::Duration;

use outbox_core::{
    Problem, ProblemKind, Severity, error::StoreError, periods::Periods, store::Component,
};
use uuid::Uuid;

use crate::{
    SeaOrm,
    db::{
        clock::to_duration,
        dialect::sql,
        error::{DatabaseError, cause},
    },
};

const FIND_LOCKS: &str = "look for locks";

/// Finds out whether the database is read-only, and whether a session waits for a lock or a standby. Reads only the
/// server's own views, so that no lock on a table can delay the query.
pub(crate) async fn find(store: &SeaOrm) -> Result<DatabaseObstacles, StoreError> {
    let Some(sql) = store.dialect().obstacles_query(store.tables()) else {
        return Ok(DatabaseObstacles::default());
    };
    let found = store.fetch_one(FIND_LOCKS, store.statement(sql), |row| {
        let wait = match row.get::<Option<i64>>("waited")? {
            Some(waited) => Some(SessionWait {
                description: row.get("description")?,
                blocks_reads: row.get("blocks_reads")?,
                in_application: row.get("in_application")?,
                waited: to_duration(waited),
            }),
            None => None,
        };
        let read_only = row.get("is_read_only")?;
        Ok(DatabaseObstacles {
            read_only,
            wait,
            old_snapshot: None,
        })
    });
    let mut obstacles = found.await?.unwrap_or_default();
    let late = Periods::current().late;
    if let Some(query) = store.dialect().old_snapshot_query(store.tables(), late) {
        let session = store.fetch_one(FIND_LOCKS, query, |row| row.get("session"));
        // A failure must not hide the other obstacles.
        obstacles.old_snapshot = session.await.unwrap_or_default();
    }
    Ok(obstacles)
}

/// Describes the handlers that wait for the rows of other handlers at this moment. A single wait is ordinary, and gives
/// `None`.
pub(crate) async fn describe_contention(store: &SeaOrm) -> Result<Option<String>, StoreError> {
    let Some(sql) = store.dialect().contention_query() else {
        return Ok(None);
    };
    let found = store.fetch_one(FIND_LOCKS, store.statement(sql!("{sql}")), |row| {
        let waiting: u64 = row.get("waiting")?;
        let table: Option<String> = row.get("name")?;
        let place = table.map(|table| format!(", such as in `{table}`"));
        Ok((waiting > 1).then(|| {
            format!(
                "{waiting} handlers in this database wait for rows that other handlers have locked{}",
                place.unwrap_or_default()
            )
        }))
    });
    Ok(found.await?.flatten())
}

/// Asks the database why `process` cannot write its heartbeat. If the server's views show no reason, tries an `UPDATE`
/// of the process's row that changes nothing. Returns the reason, or `None` if none is found.
pub(crate) async fn explain_silence(
    store: &SeaOrm,
    process: Uuid,
) -> Result<Option<String>, StoreError> {
    for sql in store.dialect().silence_queries(store.tables()) {
        let reason = store.fetch_one(FIND_LOCKS, store.statement(sql), |row| row.get("reason"));
        if let Some(reason) = reason.await? {
            return Ok(Some(reason));
        }
    }
    let sql = store
        .dialect()
        .write_probe(&store.tables().process, process);
    let written = store.execute("write", store.statement(sql)).await;
    let failure = written.as_ref().err().and_then(cause);
    // These codes mean that the write is not permitted. The operator's database user can be read-only, so such a
    // refusal says nothing about the service's database user, and is not reported.
    let is_denied = |error: &&DatabaseError| matches!(error.code(), Some("42501" | "1142" | "8"));
    Ok(failure
        .filter(|error| !is_denied(error))
        .map(|error| format!("a write fails: {error}")))
}

/// Obstacles to the service's work in a database that responds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct DatabaseObstacles {
    /// `true` if the database refuses writes.
    pub(crate) read_only: bool,
    /// The session that has waited longest for a lock or a standby, if it has waited for some seconds.
    pub(crate) wait: Option<SessionWait>,
    /// The description of a session whose snapshot slows the queues.
    old_snapshot: Option<String>,
}

/// A session that waits for a lock or a standby.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SessionWait {
    /// The server's description of the wait, such as `a lock that session 17 (psql, user bob, idle in transaction)
    /// has`.
    pub(crate) description: String,
    /// `true` if the lock can delay reads of outbox's tables.
    pub(crate) blocks_reads: bool,
    /// `true` if the waiting session belongs to the application, and the lock is not on a table of outbox. A handler
    /// may be using that session.
    pub(crate) in_application: bool,
    /// The time for which the session has waited.
    pub(crate) waited: Duration,
}

impl DatabaseObstacles {
    /// Returns the obstacles as problems. `others` are the problems that the overview has found so far.
    pub(crate) fn problems(self, others: &[Problem]) -> Vec<Problem> {
        let mut problems = Vec::from_iter(self.wait.and_then(|wait| wait.problem(others)));
        if let Some(session) = self.old_snapshot {
            let summary = format!("the queues become slower until {session} ends its old snapshot");
            problems.push(
                Problem::new(ProblemKind::DatabaseWait, summary)
                    .about("snapshot")
                    .notice_if(true),
            );
        }
        if self.read_only {
            problems.push(
                Problem::failure("the database takes no writes", "it is read-only").about("writes"),
            );
        }
        problems
    }
}

impl SessionWait {
    fn problem(self, others: &[Problem]) -> Option<Problem> {
        // The application's own statements can wait for locks that have nothing to do with outbox. Such a wait is
        // reported only if a consumer has a problem, because the waiting statement may be a handler's.
        let concerns_consumer = others
            .iter()
            .any(|other| matches!(other.component(), Some(Component::Consumer(_))));
        if self.in_application && !concerns_consumer {
            return None;
        }
        let waiter = if self.in_application {
            "a statement of the application"
        } else {
            "a statement"
        };
        // The problem is only a notice, unless the wait is long, blocks reads, or coincides with another problem that
        // is an error.
        let is_long = self.waited >= Periods::current().late && !self.in_application;
        let has_effect = self.blocks_reads
            || others
                .iter()
                .any(|other| other.severity() == Severity::Error);
        let problem = Problem::new(
            ProblemKind::DatabaseWait,
            format!("{waiter} waits for {}", self.description),
        );
        Some(
            problem
                .lasting(self.waited)
                .notice_if(!is_long && !has_effect),
        )
    }
}
