//! Lets the consumers of a process share one query, of which each needs one row.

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

/// The rows of a query, by their column `name`.
pub(crate) type NamedRows = HashMap<String, QueryResult>;

type Answer = Result<Arc<NamedRows>, (StoreErrorKind, DatabaseError)>;

/// The latest run of each query, by operation and service.
#[derive(Default)]
pub(crate) struct SingleFlight(Mutex<HashMap<(&'static str, String), Run>>);

#[derive(Clone)]
struct Run {
    began: Instant,
    answer: Shared<BoxFuture<'static, Answer>>,
}

impl SingleFlight {
    /// Returns the rows of a run that began after `after`, and the time when it began. One run is in flight at a time.
    pub(crate) async fn get(
        &self,
        (operation, service): (&'static str, &str),
        after: Instant,
        query: impl Fn() -> BoxFuture<'static, Result<NamedRows, StoreError>>,
    ) -> Result<(Arc<NamedRows>, Instant), StoreError> {
        loop {
            let (run, is_recent) = {
                let (mut runs, key) = (self.0.lock(), (operation, service.to_owned()));
                let is_useful = |run: &&Run| {
                    run.answer
                        .peek()
                        .is_none_or(|answer| answer.is_ok() && run.began > after)
                };
                if let Some(run) = runs.get(&key).filter(is_useful) {
                    (run.clone(), run.began > after)
                } else {
                    let run = Run::start(query());
                    runs.insert(key, run.clone());
                    (run, true)
                }
            };
            let answer = run.answer.await;
            if is_recent {
                let rows =
                    answer.map_err(|(kind, cause)| StoreError::new(kind, operation, cause))?;
                return Ok((rows, run.began));
            }
        }
    }
}

impl Run {
    /// The query runs in a task, so that it ends and frees its connection if all callers are cancelled.
    fn start(query: BoxFuture<'static, Result<NamedRows, StoreError>>) -> Self {
        let ended =
            || DatabaseError::text("the tokio runtime has ended, or the database driver panicked");
        let began = Instant::now();
        let answer = tokio::spawn(query).map(move |joined| match joined {
            Ok(Ok(rows)) => Ok(Arc::new(rows)),
            Ok(Err(error)) => Err((error.kind(), cause(&error).cloned().unwrap_or_else(ended))),
            Err(_) => Err((StoreErrorKind::Unavailable, ended())),
        });
        Self {
            began,
            answer: answer.boxed().shared(),
        }
    }
}
