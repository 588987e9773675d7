//! Changes and lists the rows of a saga's steps. `outbox/requests.rs` inserts them, with their events.
//!
//! Each function that changes a step needs the lock of its saga.

use std::time::SystemTime;

use outbox_core::{error::StoreError, internal::SagaAddress, serde_time};
use serde::Serialize;
use uuid::Uuid;

use super::row::{AWAITED, CLOSED, UNAWAITED, WATCHED};
use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, padded, sql},
        id_pages::MAX_IDS,
    },
    outbox::{
        caller_transaction::CallerTransaction,
        requests::{own_request_id, request_id},
    },
};

const READ: &str = "read the steps of a saga";

/// What an outcome has found.
pub(super) enum StepClosing {
    /// The outcome is the first one, and has closed the step.
    First(ClosedStep),
    /// The same message has closed the step before, in another consumer.
    Repeated,
    /// Another outcome has closed the step, or the step is gone.
    Late,
}

pub(super) struct ClosedStep {
    /// The run of the saga that has sent the step. This is `None` if the handler had no saga.
    pub(super) run: Option<Uuid>,
    pub(super) request_type: String,
    pub(super) was_awaited: bool,
}

/// Closes the step `request` of `saga` with the outcome that has this fingerprint, unless the step has an outcome.
pub(super) async fn close(
    tx: CallerTransaction<'_>,
    saga: &SagaAddress,
    request: Uuid,
    outcome: Uuid,
) -> Result<StepClosing, StoreError> {
    let store = tx.store;
    let table = &store.tables().saga;
    let id = own_request_id(store, request);
    let select = sql!(
        "SELECT name, saga_key, status, run, event_type, fingerprint FROM {table} \
         WHERE id = ${id}{store.dialect().for_update()}"
    );
    let found = tx.fetch(store.statement(select), |row| {
        let status: String = row.get("status")?;
        let is_own = row.get::<String>("name")? == saga.name
            && row.get::<Option<String>>("saga_key")?.as_ref() == Some(&saga.key);
        Ok(match status.as_str() {
            AWAITED | WATCHED | UNAWAITED if is_own => StepClosing::First(ClosedStep {
                run: row.get("run")?,
                request_type: row.get("event_type")?,
                was_awaited: status == AWAITED,
            }),
            CLOSED if row.get::<Uuid>("fingerprint")? == outcome => StepClosing::Repeated,
            _ => StepClosing::Late,
        })
    });
    let closing = found.await?.pop().unwrap_or(StepClosing::Late);
    if let StepClosing::First(_) = closing {
        let update = sql!(
            "UPDATE {table} SET status = '{CLOSED}', status_at = {store.now()}, due_at = NULL, run = NULL, \
             fingerprint = ${outcome} WHERE id = ${id}"
        );
        tx.execute(store.statement(update)).await?;
    }
    Ok(closing)
}

/// Gives the new steps `requests` their run and their status. Returns the number of these steps that exist. The others
/// were in a savepoint that has rolled back.
pub(super) async fn attach(
    tx: CallerTransaction<'_>,
    requests: &[Uuid],
    run: Uuid,
    status: &'static str,
) -> Result<u64, StoreError> {
    let store = tx.store;
    let mut attached = 0;
    for page in requests.chunks(MAX_IDS) {
        let ids = Fragment::list(padded(page).map(|request| own_request_id(store, *request)));
        // The condition on `service` makes MySQL use the primary key also in a small table.
        let update = sql!(
            "UPDATE {store.tables().saga}{store.dialect().by_primary_key()} SET run = ${run}, status = '{status}' \
             WHERE id IN ({ids}) AND service <> ''"
        );
        attached += tx.change_rows(store.statement(update)).await?;
    }
    Ok(attached)
}

/// Makes a run wait for its requests of one type that have no outcome, and that it has not counted. Returns their number.
pub(super) async fn begin_awaiting(
    tx: CallerTransaction<'_>,
    run: Uuid,
    request_type: &str,
) -> Result<u64, StoreError> {
    let store = tx.store;
    let table = &store.tables().saga;
    let by_run = store.dialect().by_index(table, "run");
    let update = sql!(
        "UPDATE {table}{by_run} SET status = '{AWAITED}' \
         WHERE run = ${run} AND status IN ('{WATCHED}', '{UNAWAITED}') AND event_type = ${request_type}"
    );
    tx.change_rows(store.statement(update)).await
}

/// Marks the open steps of a run that ends. They are then pruned with their saga.
pub(super) async fn stop_awaiting(tx: CallerTransaction<'_>, run: Uuid) -> Result<(), StoreError> {
    let store = tx.store;
    let table = &store.tables().saga;
    let by_run = store.dialect().by_index(table, "run");
    let update = sql!(
        "UPDATE {table}{by_run} SET status = '{UNAWAITED}', status_at = {store.now()} \
         WHERE run = ${run} AND status IN ('{AWAITED}', '{WATCHED}')"
    );
    tx.execute(store.statement(update)).await
}

/// The steps with one type of request whose outcome a saga waits for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct OpenSteps {
    /// The stable name of the requests.
    pub event_type: String,
    /// The number of steps.
    pub count: u64,
    /// When the saga has sent the oldest of them, by the database's clock.
    #[serde(with = "serde_time")]
    pub since: SystemTime,
    /// The message of the oldest step. `None` if release 0.1 has sent it.
    pub oldest: Option<Uuid>,
}

/// Counts the open steps of a run.
pub(super) async fn open_of(store: &SeaOrm, run: Uuid) -> Result<Vec<OpenSteps>, StoreError> {
    let since = store.micros("MIN(started_at)");
    let select = sql!(
        "SELECT event_type, COUNT(*) AS steps, {since} AS since FROM {store.tables().saga} \
         WHERE run = ${run} AND status = '{AWAITED}' GROUP BY event_type ORDER BY event_type"
    );
    let open = store.fetch(READ, store.statement(select), |row| {
        Ok(OpenSteps {
            event_type: row.get("event_type")?,
            count: row.get("steps")?,
            since: row.get("since")?,
            oldest: None,
        })
    });
    let mut open = open.await?;
    for steps in &mut open {
        let select = sql!(
            "SELECT request_message FROM {store.tables().saga} \
             WHERE run = ${run} AND status = '{AWAITED}' AND event_type = ${steps.event_type} ORDER BY started_at, request_message LIMIT 1"
        );
        let oldest = store.fetch_one(READ, store.statement(select), |row| {
            row.get("request_message")
        });
        steps.oldest = oldest.await?.flatten();
    }
    Ok(open)
}

/// Returns the saga of `service` that waits for the step with this message id.
pub(crate) async fn asker(
    store: &SeaOrm,
    service: &str,
    request: Uuid,
) -> Result<Option<SagaAddress>, StoreError> {
    let statement = store.statement(sql!("SELECT name, saga_key FROM {store.tables().saga} WHERE id = ${request_id(service, request)} AND status = '{AWAITED}'"));
    let found = store.fetch_one(READ, statement, |row| {
        Ok(SagaAddress {
            service: service.to_owned(),
            name: row.get("name")?,
            key: row.get("saga_key")?,
        })
    });
    found.await
}

/// The open steps of all sagas with one name and one type of request.
pub(crate) struct AwaitedSteps {
    pub(crate) service: String,
    pub(crate) saga: String,
    pub(crate) event_type: String,
    pub(crate) count: u64,
}

/// Counts the open steps of the sagas of all services. The query reads all open steps.
pub(crate) async fn count_awaited(store: &SeaOrm) -> Result<Vec<AwaitedSteps>, StoreError> {
    let select = sql!(
        "SELECT service, name, event_type, COUNT(*) AS steps FROM {store.tables().saga} \
         WHERE status = '{AWAITED}' AND due_at IS NOT NULL \
         GROUP BY service, name, event_type ORDER BY service, name, event_type"
    );
    let counts = store.fetch(READ, store.statement(select), |row| {
        Ok(AwaitedSteps {
            service: row.get("service")?,
            saga: row.get("name")?,
            event_type: row.get("event_type")?,
            count: row.get("steps")?,
        })
    });
    counts.await
}
