//! Reads sagas without a lock, for the application and for operators.

use std::{collections::BTreeMap, time::SystemTime};

use bytes::Bytes;
use outbox_core::{
    OrderingKey, current_tenant,
    error::StoreError,
    internal::counted,
    serde_time,
    store::{Backlog, OpenSagas},
    tenant,
};
use sea_orm::DbErr;
use serde::Serialize;
use uuid::Uuid;

use super::{
    journal::{Deadline, SagaMessage},
    row::{self, OPEN, SagaRow},
    state::{self, SagaState},
    steps::{self, OpenSteps},
    taken_requests,
};
use crate::{
    Bus, SeaOrm,
    db::{
        dialect::{Fragment, sql},
        index_scan::count_limit,
        rows::SqlRow,
    },
};

const READ: &str = "read the sagas";

/// The last committed state of a saga, from [`Bus::saga`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SagaSnapshot<S> {
    /// The state.
    pub state: S,
    /// Whether a handler has completed the saga.
    pub is_ended: bool,
}

/// The error of [`Bus::saga`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadSagaError {
    /// The database returned an error.
    #[error("the saga could not be read")]
    Store(#[from] StoreError),
    /// The stored state does not fit its Rust type. The text says why.
    #[error("{0}")]
    Undecodable(String),
}

impl Bus {
    /// Reads the saga of this service with this key, for example for a status page. It takes no lock.
    ///
    /// Returns `None` if the saga has not started, was pruned or erased, or belongs to another tenant than the caller.
    ///
    /// # Errors
    ///
    /// [`ReadSagaError`] if the database is unavailable, or if the state does not fit `S`.
    #[cfg_attr(docsrs, doc(cfg(feature = "sagas")))]
    pub async fn saga<S: SagaState>(
        &self,
        key: impl OrderingKey,
    ) -> Result<Option<SagaSnapshot<S>>, ReadSagaError> {
        let Some(key) = key.ordering_key().map(String::from) else {
            return Ok(None);
        };
        let Some(StoredSaga {
            details,
            state: Some(json),
            fields,
            ..
        }) = find(self.store(), S::NAME, &key).await?
        else {
            return Ok(None);
        };
        let owner = fields.get(&**self.0.tenant_name());
        if !S::IGNORE_SUBJECT_FIELDS && tenant::differ(owner, current_tenant().as_ref()) {
            return Ok(None);
        }
        Ok(Some(SagaSnapshot {
            state: state::decode(&json).map_err(ReadSagaError::Undecodable)?,
            is_ended: details.summary.ended_at.is_some(),
        }))
    }
}

/// A saga in a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SagaSummary {
    /// The name in `#[saga(name = ..)]`.
    pub name: String,
    /// The key by which messages find the saga.
    pub key: String,
    /// When the saga has started, by the database's clock.
    #[serde(with = "serde_time")]
    pub started_at: SystemTime,
    /// When the saga has ended. `None` while it is open.
    #[serde(with = "serde_time")]
    pub ended_at: Option<SystemTime>,
    /// The latest message that the saga has handled.
    pub last_message: Option<SagaMessage>,
    /// The deadlines that the saga has set, and has not yet handled. An ended saga has none.
    pub deadlines: Vec<Deadline>,
    /// The number of steps whose outcome the saga waits for. An ended saga has none.
    pub open_steps: u64,
}

impl SagaSummary {
    /// Returns the time of the first deadline, which is in the past if that deadline is overdue. An open saga without
    /// a deadline continues only with a message.
    #[must_use]
    pub fn next_deadline(&self) -> Option<SystemTime> {
        let coming = self
            .deadlines
            .iter()
            .filter(|deadline| !deadline.is_cancelled());
        coming.map(|deadline| deadline.due_at).min()
    }
}

/// A saga with its messages, and without its state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SagaDetails {
    /// What a list shows about the saga.
    #[serde(flatten)]
    pub summary: SagaSummary,
    /// The first message and the latest 49, in the order in which they were handled.
    pub messages: Vec<SagaMessage>,
    /// The number of messages that are missing after the first one.
    pub omitted_messages: u64,
    /// The steps whose outcome the saga waits for, by the type of their request.
    pub waits_for: Vec<OpenSteps>,
    /// The number of requests that the saga has taken, and has not answered yet.
    pub unanswered_requests: u64,
    /// Whether an operator has erased the state.
    pub is_erased: bool,
}

pub(crate) struct StoredSaga {
    /// The details, without those that need further queries. [`with_related_rows`](Self::with_related_rows) adds those.
    pub(crate) details: SagaDetails,
    run: Uuid,
    fields: BTreeMap<String, String>,
    /// The state as JSON. This is `None` after an erasure.
    pub(crate) state: Option<Bytes>,
}

impl StoredSaga {
    /// Returns the details with the open steps and the unanswered requests.
    pub(crate) async fn with_related_rows(self, store: &SeaOrm) -> Result<SagaDetails, StoreError> {
        Ok(SagaDetails {
            waits_for: steps::open_of(store, self.run).await?,
            unanswered_requests: taken_requests::count(store, self.run).await?,
            ..self.details
        })
    }
}

/// Returns the columns that [`read`] reads. `state` is the expression for the column of that name.
fn columns(store: &SeaOrm, state: &'static str) -> Fragment {
    let started_at = store.micros("started_at");
    let status_at = store.micros("status_at");
    sql!(
        "id, name, saga_key, status, run, {state} AS state, journal, {started_at} AS started, {status_at} AS changed"
    )
}

fn read(row: SqlRow<'_>) -> Result<Option<StoredSaga>, DbErr> {
    let Some(SagaRow {
        is_ended,
        run,
        state,
        journal,
        ..
    }) = SagaRow::read(row)?
    else {
        return Ok(None);
    };
    let summary = SagaSummary {
        name: row.get("name")?,
        key: row.get("saga_key")?,
        started_at: row.get("started")?,
        ended_at: is_ended.then_some(row.get("changed")?),
        last_message: journal.messages.last().cloned(),
        open_steps: journal.open_steps(),
        deadlines: journal.deadlines,
    };
    let details = SagaDetails {
        summary,
        messages: journal.messages,
        omitted_messages: journal.omitted,
        waits_for: Vec::new(),
        unanswered_requests: 0,
        is_erased: state.is_none(),
    };
    Ok(Some(StoredSaga {
        details,
        run,
        fields: journal.fields,
        state,
    }))
}

/// Reads one saga, which can be open or ended.
pub(crate) async fn find(
    store: &SeaOrm,
    name: &str,
    key: &str,
) -> Result<Option<StoredSaga>, StoreError> {
    let columns = columns(store, "state");
    let id = row::saga_id(&row::address(store, name, key));
    let statement = store.statement(sql!(
        "SELECT {columns} FROM {store.tables().saga} WHERE id = ${id}"
    ));
    let found = store.fetch_one(READ, statement, read).await?.flatten();
    // An operator's `name` can contain a blank, and then gives the id of a saga with another key.
    Ok(found.filter(|saga| saga.details.summary.name == name))
}

/// Lists up to `limit` open sagas, the oldest first. With a `name`, only the sagas of that name.
pub(crate) async fn oldest_open(
    store: &SeaOrm,
    name: Option<&str>,
    limit: u32,
) -> Result<Vec<SagaSummary>, StoreError> {
    let names = match name {
        Some(name) => vec![name.to_owned()],
        None => row::names(store, OPEN).await?,
    };
    let open = row::with_status(store, "status", OPEN);
    // The list needs no states, which can be large. One byte of the journal stands in for the state.
    let columns = columns(store, "SUBSTR(journal, 1, 1)");
    let mut oldest = Vec::new();
    for name in names {
        let select = sql!(
            "SELECT {columns} FROM {open} AND name = ${name} ORDER BY status_at LIMIT ${limit}"
        );
        let found = store.fetch(READ, store.statement(select), read).await?;
        oldest.extend(found.into_iter().flatten().map(|saga| saga.details.summary));
    }
    oldest.sort_by_key(|saga| saga.started_at);
    oldest.truncate(limit as usize);
    Ok(oldest)
}

/// Counts the open sagas of each name, up to [`Backlog::COUNT_LIMIT`].
pub(crate) async fn count_open(store: &SeaOrm) -> Result<Vec<OpenSagas>, StoreError> {
    let open = row::with_status(store, "status", OPEN);
    let age = store.age("MIN(status_at)");
    let mut counts = Vec::new();
    for name in row::names(store, OPEN).await? {
        let select = sql!(
            "SELECT name, COUNT(*) AS sagas, {age} AS age FROM (\
               SELECT name, status_at FROM {open} AND name = ${name} ORDER BY status_at {count_limit(store)}\
             ) AS oldest GROUP BY name"
        );
        let count = store.fetch_one(READ, store.statement(select), |row| {
            Ok(OpenSagas::new(
                row.get("name")?,
                row.get("sagas")?,
                row.get("age")?,
            ))
        });
        counts.extend(count.await?);
    }
    Ok(counts)
}

/// Describes a count that stops at [`Backlog::COUNT_LIMIT`], such as `3 requests`.
pub(crate) fn capped_count(count: u64, noun: &str) -> String {
    match count {
        Backlog::COUNT_LIMIT.. => format!("at least {}", counted(count, noun)),
        _ => counted(count, noun),
    }
}
