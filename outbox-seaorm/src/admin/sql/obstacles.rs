//! Finds what keeps a database that answers from doing the service's work: read-only mode, locks, and limits.

use std::time::Duration;

use outbox_core::{
    Problem, ProblemKind, Severity, error::StoreError, periods::Periods, store::Component,
};
use uuid::Uuid;

use crate::{
    SeaOrm,
    db::{
        clock::to_duration,
        error::{DatabaseError, cause},
    },
};

const LOOK: &str = "look for locks";

/// Reads only the server's own views, so that no lock on a table delays it.
pub(crate) async fn find(store: &SeaOrm) -> Result<DatabaseObstacles, StoreError> {
    let Some(sql) = store.dialect().obstacles_query(store.tables()) else {
        return Ok(DatabaseObstacles::default());
    };
    let found = store.fetch_one(LOOK, store.sql(&sql, vec![]), |row| {
        let wait = match row.get::<Option<i64>>("waited")? {
            Some(waited) => Some(Wait {
                description: row.get("description")?,
                blocks_reads: row.get("blocks_reads")?,
                in_application: row.get("in_application")?,
                waited: to_duration(waited),
            }),
            None => None,
        };
        let read_only = row.get("is_read_only")?;
        Ok(DatabaseObstacles { read_only, wait })
    });
    Ok(found.await?.unwrap_or_default())
}

/// What the database says of why a process cannot write its heartbeat.
pub(crate) async fn explain_silence(
    store: &SeaOrm,
    process: Uuid,
) -> Result<Option<String>, StoreError> {
    for sql in store.dialect().silence_queries(store.tables()) {
        let reason = store.fetch_one(LOOK, store.sql(&sql, vec![]), |row| row.get("reason"));
        if let Some(reason) = reason.await? {
            return Ok(Some(reason));
        }
    }
    let sql = store.dialect().write_probe(&store.tables().process);
    let written = store
        .execute("write", store.sql(&sql, vec![process.into()]))
        .await;
    let failure = written.as_ref().err().and_then(cause);
    // An operator's own user may only be allowed to read.
    let is_denied = |error: &&DatabaseError| matches!(error.code(), Some("42501" | "1142" | "8"));
    Ok(failure
        .filter(|error| !is_denied(error))
        .map(|error| format!("a write fails: {error}")))
}

/// Obstacles to the service's work in a database that responds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct DatabaseObstacles {
    /// The database refuses writes.
    pub(crate) read_only: bool,
    /// The longest wait, if it has lasted for some seconds.
    pub(crate) wait: Option<Wait>,
}

/// A session that waits for a lock or a standby.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Wait {
    /// What the server says of the wait, such as `a lock that session 17 (psql, user bob, idle in transaction) has`.
    pub(crate) description: String,
    /// Whether the lock can delay reads of outbox's tables.
    pub(crate) blocks_reads: bool,
    /// Whether the waiting session belongs to the application, and the lock is not on a table of outbox. A handler may be using that session.
    pub(crate) in_application: bool,
    /// How long the session has waited.
    pub(crate) waited: Duration,
}

impl DatabaseObstacles {
    /// A short wait needs a person only together with one of the `others`. A wait of the application counts only if a consumer has a problem.
    pub(crate) fn problems(self, others: &[Problem]) -> Vec<Problem> {
        let concerns_consumer = others
            .iter()
            .any(|it| matches!(it.component(), Some(Component::Consumer(_))));
        let wait = self
            .wait
            .filter(|it| !it.in_application || concerns_consumer)
            .map(|wait| {
                let who = if wait.in_application {
                    "a statement of the application"
                } else {
                    "a statement"
                };
                let is_long = wait.waited >= Periods::current().late && !wait.in_application;
                let has_effect =
                    wait.blocks_reads || others.iter().any(|it| it.severity() == Severity::Error);
                Problem::new(
                    ProblemKind::DatabaseWait,
                    format!("{who} waits for {}", wait.description),
                )
                .lasting(wait.waited)
                .notice_if(!is_long && !has_effect)
            });
        let read_only =
            Problem::failure("the database takes no writes", "it is read-only").about("writes");
        wait.into_iter()
            .chain(self.read_only.then_some(read_only))
            .collect()
    }
}
