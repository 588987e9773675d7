//! Finds the deadlines and the requests that have waited for too long.

use std::{collections::BTreeSet, time::Duration};

use outbox_core::{
    broker::WireMessage,
    error::StoreError,
    internal::{SagaAddress, answered_request},
};

use super::{
    read,
    row::{self, AWAITED, OPEN, REQUESTED},
    steps,
};
use crate::{
    SeaOrm,
    db::dialect::{Fragment, sql},
    queue::message,
};

const FIND: &str = "look for overdue deadlines and requests";
/// The number of the latest discarded letters, and of the latest cancelled events, whose sagas are looked up.
const LOOKED_UP: usize = 50;

/// The open sagas of one name that have an overdue deadline.
pub(crate) struct OverdueSagas {
    pub(crate) count: u64,
    /// The saga whose deadline has been due for the longest time.
    pub(crate) first: SagaAddress,
    /// The time since that deadline.
    pub(crate) age: Duration,
}

/// The requests of one type and one kind of asker that have no outcome.
pub(crate) struct UnansweredRequests {
    /// The name of the sagas whose steps these requests are. This is `None` for the requests of callers.
    pub(crate) saga: Option<String>,
    pub(crate) event_type: String,
    /// The subject of one of the requests.
    pub(crate) subject: String,
    pub(crate) count: u64,
    /// The time since the oldest request was sent.
    pub(crate) age: Duration,
}

/// Returns the SQL after `FROM` for the service's rows whose `due_at` is older than `min_age`.
fn due_rows(store: &SeaOrm, min_age: Duration) -> Fragment {
    let table = &store.tables().saga;
    let by_due_time = store.dialect().by_index(table, "due");
    let is_own = store.service.owns("service");
    sql!("{table}{by_due_time} WHERE {is_own} AND due_at < {store.ago(min_age)}")
}

/// Finds the open sagas with a deadline that has been due for more than `min_age`.
pub(crate) async fn sagas(
    store: &SeaOrm,
    min_age: Duration,
) -> Result<Vec<OverdueSagas>, StoreError> {
    let rows = sql!("{due_rows(store, min_age)} AND status = '{OPEN}'");
    let count = sql!("SELECT name, COUNT(*) AS sagas FROM {rows} GROUP BY name ORDER BY name");
    let counts = store.fetch(FIND, store.statement(count), |row| {
        Ok((row.get::<String>("name")?, row.get("sagas")?))
    });
    let age = store.age("due_at");
    let mut overdue = Vec::new();
    for (name, count) in counts.await? {
        let statement = store.statement(sql!(
            "SELECT saga_key, {age} AS age FROM {rows} AND name = ${name} ORDER BY due_at LIMIT 1"
        ));
        let found = store.fetch_one(FIND, statement, |found| {
            Ok(OverdueSagas {
                count,
                first: row::address(store, &name, &found.get::<String>("saga_key")?),
                age: found.get("age")?,
            })
        });
        overdue.extend(found.await?);
    }
    Ok(overdue)
}

/// Finds the requests of callers and the awaited steps that were sent more than `min_age` ago.
pub(crate) async fn requests(
    store: &SeaOrm,
    min_age: Duration,
) -> Result<Vec<UnansweredRequests>, StoreError> {
    let age = store.age("MIN(due_at)");
    let select = sql!(
        "SELECT status, name, event_type, MIN(subject) AS one_subject, COUNT(*) AS requests, {age} AS age \
         FROM {due_rows(store, min_age)} AND status IN ('{REQUESTED}', '{AWAITED}') GROUP BY status, name, event_type"
    );
    let found = store.fetch(FIND, store.statement(select), |row| {
        let is_step = row.get::<String>("status")? == AWAITED;
        Ok(UnansweredRequests {
            saga: is_step.then_some(row.get("name")?),
            event_type: row.get("event_type")?,
            subject: row.get("one_subject")?,
            count: row.get("requests")?,
            age: row.get("age")?,
        })
    });
    found.await
}

/// Finds the sagas without a deadline that wait for a step, although an operator has discarded or cancelled the request or
/// its outcome. Only the messages in this database that can still be restored are seen.
pub(crate) async fn abandoned_sagas(store: &SeaOrm) -> Result<BTreeSet<SagaAddress>, StoreError> {
    let tables = store.tables();
    let service = store.service.name().unwrap_or_default();
    // This matches `ce-inreplyto` too.
    let names_service = format!("headers LIKE '%replyto: {service}%'");
    let letters = sql!(
        "SELECT message_id, headers FROM {tables.dead_letter} WHERE state = 'discarded' AND {names_service} \
         ORDER BY number DESC LIMIT {LOOKED_UP}"
    );
    let events = sql!(
        "SELECT message_id, headers FROM {tables.held} WHERE reason = 'discarded' AND {names_service} \
         ORDER BY id DESC LIMIT {LOOKED_UP}"
    );
    let mut abandoned = BTreeSet::new();
    for select in [letters, events] {
        let requests = store.fetch(FIND, store.statement(select), |row| {
            let headers = message::headers(&row.get::<String>("headers")?);
            let discarded = WireMessage {
                headers,
                ..WireMessage::default()
            };
            Ok(answered_request(&discarded).or(row.get("message_id")?))
        });
        for request in requests.await?.into_iter().flatten() {
            if let Some(saga) = steps::asker(store, service, request).await?
                && let Some(stored) = read::find(store, &saga.name, &saga.key).await?
                && stored.details.summary.deadlines.is_empty()
            {
                abandoned.insert(saga);
            }
        }
    }
    Ok(abandoned)
}

/// Returns whether a saga of the service waits for a step.
pub(crate) async fn has_awaited_steps(store: &SeaOrm) -> Result<bool, StoreError> {
    let is_own = store.service.owns("service");
    let select = sql!(
        "SELECT name FROM {store.tables().saga} WHERE {is_own} AND status = '{AWAITED}' LIMIT 1"
    );
    Ok(!store.query(FIND, store.statement(select)).await?.is_empty())
}
