//! Finds the deadlines and the requests that have waited for too long.
//!
//! Each name and each type of request is counted separately, up to `Backlog::COUNT_LIMIT`. So many rows of one kind do
//! not hide another kind.

use std::{collections::BTreeSet, time::Duration};

use outbox_core::{
    broker::WireMessage,
    error::StoreError,
    internal::{SagaAddress, answered_request},
};
use uuid::Uuid;

use super::row::{self, AWAITED, OPEN, REQUESTED};
use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, padded, sql},
        header_facts::HeaderFact,
        id_pages::MAX_IDS,
        index_scan::{count_limit, distinct, unindexed},
    },
    outbox::requests::own_request_id,
    queue::message,
};

const FIND: &str = "look for overdue deadlines and requests";

/// The open sagas of one name that have an overdue deadline.
pub(crate) struct OverdueSagas {
    pub(crate) count: u64,
    /// The saga whose deadline has been due for the longest time.
    pub(crate) first: SagaAddress,
    /// The time since that deadline.
    pub(crate) age: Duration,
}

/// The requests of one type and one kind of asker that have no outcome.
#[derive(Clone)]
pub(crate) struct UnansweredRequests {
    /// The name of the sagas whose steps these requests are. This is `None` for the requests of callers.
    pub(crate) saga: Option<String>,
    pub(crate) event_type: String,
    /// The requests per subject, the subject with the oldest request first.
    pub(crate) subjects: Vec<SubjectRequests>,
}

impl UnansweredRequests {
    pub(crate) fn count(&self) -> u64 {
        self.subjects.iter().map(|requests| requests.count).sum()
    }
}

/// The [`UnansweredRequests`] with one subject.
#[derive(Clone)]
pub(crate) struct SubjectRequests {
    pub(crate) subject: String,
    pub(crate) count: u64,
    /// The time since the oldest request was sent.
    pub(crate) age: Duration,
}

pub(crate) async fn open_names(store: &SeaOrm) -> Result<Vec<String>, StoreError> {
    row::names(store, OPEN).await
}

/// Finds the open sagas with a deadline that has been due for more than `min_age`.
pub(crate) async fn sagas(
    store: &SeaOrm,
    min_age: Duration,
) -> Result<Vec<OverdueSagas>, StoreError> {
    let open = row::with_status(store, "due", OPEN);
    let age = store.age("due_at");
    let mut overdue = Vec::new();
    for name in open_names(store).await? {
        // A saga has no `event_type`, but the index has that column before `due_at`.
        let oldest_first = sql!(
            "{open} AND name = ${name} AND event_type IS NULL AND due_at < {store.ago(min_age)} ORDER BY event_type, due_at"
        );
        let statement = store.statement(sql!(
            "SELECT saga_key, {age} AS age, \
             (SELECT COUNT(*) FROM (SELECT due_at FROM {oldest_first} {count_limit(store)}) AS oldest) AS sagas \
             FROM {oldest_first} LIMIT 1"
        ));
        let found = store.fetch_one(FIND, statement, |found| {
            Ok(OverdueSagas {
                count: found.get("sagas")?,
                first: row::address(store, &name, &found.get::<String>("saga_key")?),
                age: found.get("age")?,
            })
        });
        overdue.extend(found.await?);
    }
    Ok(overdue)
}

/// Finds the requests of callers that were sent more than `min_age` ago.
pub(crate) async fn requests(
    store: &SeaOrm,
    min_age: Duration,
) -> Result<Vec<UnansweredRequests>, StoreError> {
    unanswered(store, REQUESTED, min_age).await
}

/// Finds the awaited steps that were sent more than `min_age` ago.
pub(crate) async fn awaited_steps(
    store: &SeaOrm,
    min_age: Duration,
) -> Result<Vec<UnansweredRequests>, StoreError> {
    unanswered(store, AWAITED, min_age).await
}

async fn unanswered(
    store: &SeaOrm,
    status: &'static str,
    min_age: Duration,
) -> Result<Vec<UnansweredRequests>, StoreError> {
    let age = store.age("MIN(due_at)");
    let mut unanswered = Vec::new();
    let with_status = row::with_status(store, "due", status);
    for name in row::names(store, status).await? {
        let sent = sql!("{with_status} AND name = ${name} AND due_at IS NOT NULL");
        for event_type in distinct(store, FIND, "event_type", &sent).await? {
            let select = sql!(
                "SELECT subject, COUNT(*) AS requests, {age} AS age FROM (\
                   SELECT subject, due_at FROM {sent} AND event_type = ${event_type} \
                   AND due_at < {store.ago(min_age)} ORDER BY due_at {count_limit(store)}\
                 ) AS oldest GROUP BY subject ORDER BY age DESC, subject"
            );
            let subjects = store.fetch(FIND, store.statement(select), |row| {
                Ok(SubjectRequests {
                    subject: row.get("subject")?,
                    count: row.get("requests")?,
                    age: row.get("age")?,
                })
            });
            let subjects = subjects.await?;
            if !subjects.is_empty() {
                unanswered.push(UnansweredRequests {
                    saga: (status == AWAITED).then(|| name.clone()),
                    event_type,
                    subjects,
                });
            }
        }
    }
    Ok(unanswered)
}

/// Finds the sagas without a deadline that wait for a step, although an operator has discarded or cancelled the request or
/// its outcome.
pub(crate) async fn abandoned_sagas(store: &SeaOrm) -> Result<BTreeSet<SagaAddress>, StoreError> {
    let table = &store.tables().saga;
    let mut waiting = BTreeSet::new();
    for page in discarded_steps(store).await?.chunks(MAX_IDS) {
        let is_awaited = unindexed(&sql!("status = '{AWAITED}'"));
        let select = sql!(
            "SELECT name, saga_key FROM {table} WHERE id IN ({Fragment::list(padded(page))}) AND {is_awaited}"
        );
        waiting.extend(read_addresses(store, select).await?);
    }
    let mut abandoned = BTreeSet::new();
    for page in Vec::from_iter(waiting.iter().map(row::saga_id)).chunks(MAX_IDS) {
        let has_no_deadline = unindexed(&sql!("due_at IS NULL"));
        let select = sql!(
            "SELECT name, saga_key FROM {table} WHERE id IN ({Fragment::list(padded(page))}) AND {has_no_deadline}"
        );
        abandoned.extend(read_addresses(store, select).await?);
    }
    Ok(abandoned)
}

async fn read_addresses(store: &SeaOrm, select: Fragment) -> Result<Vec<SagaAddress>, StoreError> {
    let sagas = store.fetch(FIND, store.statement(select), |found| {
        let name: String = found.get("name")?;
        let key: String = found.get("saga_key")?;
        Ok(row::address(store, &name, &key))
    });
    sagas.await
}

/// Returns the ids of the rows of the service's steps whose request or outcome was discarded or cancelled.
///
/// Only the messages in this database that can still be restored are seen, up to `Backlog::COUNT_LIMIT` per service and
/// per target.
async fn discarded_steps(store: &SeaOrm) -> Result<Vec<Uuid>, StoreError> {
    let tables = store.tables();
    let service = store.service.name().unwrap_or_default();
    // The indexes begin with the service or the target, so each one gets a query.
    let mut latest = Vec::new();
    let letters = sql!("{tables.dead_letter} WHERE service IS NOT NULL");
    for owner in distinct(store, FIND, "service", &letters).await? {
        latest.push(sql!(
            "{tables.dead_letter} WHERE service = ${owner} AND state = 'discarded' ORDER BY number DESC"
        ));
    }
    let events = sql!("{tables.held} WHERE target IS NOT NULL");
    for target in distinct(store, FIND, "target", &events).await? {
        latest.push(sql!(
            "{tables.held} WHERE target = ${target} AND reason = 'discarded' ORDER BY due_at DESC"
        ));
    }
    let is_own = HeaderFact::IsRequestOrOutcomeOf(service).condition();
    let mut steps = Vec::new();
    for rows in latest {
        let select = sql!(
            "SELECT message_id, headers FROM (SELECT message_id, headers FROM {rows} {count_limit(store)}) AS latest \
             WHERE {is_own}"
        );
        let requests = store.fetch(FIND, store.statement(select), |row| {
            let discarded = WireMessage {
                headers: message::headers(&row.get::<String>("headers")?),
                ..WireMessage::default()
            };
            Ok(answered_request(&discarded).or(row.get("message_id")?))
        });
        let requests = requests.await?.into_iter().flatten();
        steps.extend(requests.map(|request| own_request_id(store, request)));
    }
    Ok(steps)
}

/// Returns whether a saga of the service waits for a step.
pub(crate) async fn has_awaited_steps(store: &SeaOrm) -> Result<bool, StoreError> {
    let is_own = store.service.owns("service");
    let select = sql!(
        "SELECT name FROM {store.tables().saga} WHERE {is_own} AND status = '{AWAITED}' LIMIT 1"
    );
    Ok(!store.query(FIND, store.statement(select)).await?.is_empty())
}
