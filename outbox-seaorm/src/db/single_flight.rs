//! Lets the consumers of a process share one query, from whose result each consumer needs one row.

use std::{collections::HashMap, sync::Arc};

use futures_util::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use outbox_core::error::{StoreError, StoreErrorKind};
use parking_lot::Mutex;
use sea_orm::QueryResult;
use tokio::time::Instant;

use super::error::{DatabaseError, cause};
use crate::task::spawn;

/// The rows of a query, by their column `name`.
pub(crate) type NamedRows = HashMap<String, QueryResult>;

type PendingQuery = BoxFuture<'static, Result<NamedRows, StoreError>>;

/// Lets several callers use the result of one query. The map holds the latest run of each such query. At most one run
/// of a query is in flight.
#[derive(Default)]
pub(crate) struct SingleFlight(Mutex<HashMap<SharedQueryKey, QueryRun>>);

#[derive(PartialEq, Eq, Hash)]
struct SharedQueryKey {
    operation: &'static str,
    service: String,
}

/// The result of one run of a shared query.
pub(crate) struct SharedRows {
    pub(crate) rows: Arc<NamedRows>,
    /// The time at which the run began.
    pub(crate) began: Instant,
}

/// The parts of a [`StoreError`] that can be cloned for each caller.
#[derive(Clone)]
struct SharedFailure {
    kind: StoreErrorKind,
    cause: DatabaseError,
}

#[derive(Clone)]
struct QueryRun {
    began: Instant,
    result: Shared<BoxFuture<'static, Result<Arc<NamedRows>, SharedFailure>>>,
}

/// The run for which a caller waits.
enum JoinedRun {
    /// The run began after the caller's time `after`, so the caller uses its result.
    Recent(QueryRun),
    /// The run began too early, so its result may be outdated for the caller. The run is still in flight, so the caller
    /// waits for its end before it starts another run.
    Outdated(QueryRun),
}

impl SingleFlight {
    /// Returns the rows of a run that began later than `after`. Starts `query` if there is no such run.
    pub(crate) async fn get(
        &self,
        operation: &'static str,
        service: &str,
        after: Instant,
        query: impl Fn() -> PendingQuery,
    ) -> Result<SharedRows, StoreError> {
        loop {
            let key = SharedQueryKey {
                operation,
                service: service.to_owned(),
            };
            match self.join_or_start(key, after, &query) {
                JoinedRun::Outdated(run) => drop(run.result.await),
                JoinedRun::Recent(QueryRun { began, result }) => {
                    return match result.await {
                        Ok(rows) => Ok(SharedRows { rows, began }),
                        Err(failure) => {
                            Err(StoreError::new(failure.kind, operation, failure.cause))
                        }
                    };
                }
            }
        }
    }

    fn join_or_start(
        &self,
        key: SharedQueryKey,
        after: Instant,
        query: impl Fn() -> PendingQuery,
    ) -> JoinedRun {
        let mut runs = self.0.lock();
        if let Some(run) = runs.get(&key) {
            let is_recent = run.began > after;
            match run.result.peek() {
                None | Some(Ok(_)) if is_recent => return JoinedRun::Recent(run.clone()),
                None => return JoinedRun::Outdated(run.clone()),
                // A finished run that is outdated or has failed is replaced.
                Some(_) => {}
            }
        }
        let run = QueryRun::start(query());
        runs.insert(key, run.clone());
        JoinedRun::Recent(run)
    }
}

impl QueryRun {
    /// Starts the query in a task, so that the query ends and frees its connection even if all callers are cancelled.
    fn start(query: PendingQuery) -> Self {
        let task_failed =
            || DatabaseError::text("the tokio runtime has ended, or the database driver panicked");
        let began = Instant::now();
        let result = spawn(query).map(move |joined| match joined {
            Ok(Ok(rows)) => Ok(Arc::new(rows)),
            Ok(Err(error)) => Err(SharedFailure {
                kind: error.kind(),
                cause: cause(&error).cloned().unwrap_or_else(task_failed),
            }),
            Err(_) => Err(SharedFailure {
                kind: StoreErrorKind::Unavailable,
                cause: task_failed(),
            }),
        });
        Self {
            began,
            result: result.boxed().shared(),
        }
    }
}
