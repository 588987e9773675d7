//! Maintains `outbox_process`, which has one row per runtime.
//!
//! The table always uses the database's clock. A test's clock can jump ahead, and live processes would then seem dead.

use outbox_core::{
    error::{StoreError, StoreErrorKind},
    store::{Process, ProcessDescription, ProcessStatus},
};
use sea_orm::DbErr;
use uuid::Uuid;

use crate::{
    Clock, SeaOrm,
    db::{
        Upsert,
        dialect::{literal, sql},
        text::clip,
    },
};

const WRITE: &str = "record a runtime";
const READ: &str = "list the runtimes";

/// Writes the heartbeat and the status of a runtime. Inserts the runtime's row if the row is missing.
pub(crate) async fn heartbeat(
    store: &SeaOrm,
    id: Uuid,
    description: &ProcessDescription,
    status: &ProcessStatus,
) -> Result<(), StoreError> {
    let table = &store.tables().process;
    let now = store.dialect().now(&Clock::Database);
    let error = status
        .problems
        .first()
        .filter(|problem| problem.error().is_some() || !problem.is_notice())
        .map(ToString::to_string);
    let error = clip(error.as_deref());
    let status = json(status)?;
    let update = sql!(
        "UPDATE {table} SET heartbeat_at = {now}, last_error = COALESCE(${error}, last_error), status = ${status} \
         WHERE id = ${id}"
    );
    let description = json(description)?;
    let pools = &store.connections;
    // Behind a pooler, the process's connections do not count against the server's limit.
    let at_server = (!pools.is_pooled()).then(|| pools.usage().max);
    let insert = sql!(
        "INSERT INTO {table} (last_error, status, id, service, description, pool_id, max_connections, started_at, heartbeat_at) \
         VALUES (${error}, ${status}, ${id}, ${store.service.name()}, ${description}, ${pools.id}, ${at_server}, {now}, {now})"
    );
    let upsert = Upsert {
        update: store.statement(update),
        insert: store.statement(insert),
        key: "id",
    };
    store.upsert(WRITE, &upsert).await.map(drop)
}

pub(crate) async fn mark_stopped(
    store: &SeaOrm,
    id: Uuid,
    status: &ProcessStatus,
) -> Result<(), StoreError> {
    let table = &store.tables().process;
    let now = store.dialect().now(&Clock::Database);
    let status = json(status)?;
    let sql = sql!(
        "UPDATE {table} SET heartbeat_at = {now}, stopped_at = {now}, status = ${status} WHERE id = ${id}"
    );
    store.execute(WRITE, store.statement(sql)).await.map(drop)
}

pub(crate) async fn delete_process(store: &SeaOrm, id: Uuid) -> Result<(), StoreError> {
    let table = &store.tables().process;
    let own = store.service.owns("service");
    let sql = sql!("DELETE FROM {table} WHERE id = ${id} AND {own}");
    store.execute(WRITE, store.statement(sql)).await.map(drop)
}

/// Chooses the processes whose status [`list`] reads. A status is a JSON document, which most callers do not need.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Statuses {
    /// The processes of this service have their status. The others have an empty one.
    OfOwnService,
    /// Only those processes of this service have their status whose status has this id.
    Naming(Uuid),
    Omitted,
}

/// Returns the processes of all services, in the order of their starts.
pub(crate) async fn list(store: &SeaOrm, statuses: Statuses) -> Result<Vec<Process>, StoreError> {
    let is_own = store.service.owns("service");
    let status = match statuses {
        Statuses::OfOwnService => sql!("CASE WHEN {is_own} THEN status END"),
        Statuses::Naming(id) => {
            sql!("CASE WHEN {is_own} AND status LIKE {literal::containing(id)} THEN status END")
        }
        // `NULLIF('', '')` is a NULL of the type text. A bare `NULL` would have no type.
        Statuses::Omitted => sql!("NULLIF('', '')"),
    };
    let now = store.micros_or_zero(store.dialect().now(&Clock::Database));
    let started_at = store.micros("started_at");
    let heartbeat_at = store.micros("heartbeat_at");
    let sql = sql!(
        "SELECT id, service, description, {status} AS status, last_error, {started_at} AS started, \
         {now} - {heartbeat_at} AS heartbeat_age, \
             CASE WHEN stopped_at IS NULL THEN 0 ELSE 1 END AS stopped FROM {store.tables().process} ORDER BY started_at, id"
    );
    let processes = store.fetch(READ, store.statement(sql), |row| {
        let description = serde_json::from_str(&row.get::<String>("description")?);
        let mut process = Process::new(
            row.get("id")?,
            row.get("service")?,
            description.map_err(|error| DbErr::Type(error.to_string()))?,
            row.get("started")?,
        );
        process.heartbeat_age = row.get("heartbeat_age")?;
        process.stopped = row.get("stopped")?;
        process.last_error = row.get("last_error")?;
        process.status = row
            .get::<Option<String>>("status")?
            .and_then(|json| serde_json::from_str(&json).ok())
            .unwrap_or_default();
        Ok(process)
    });
    processes.await
}

pub(crate) async fn set_description(
    store: &SeaOrm,
    id: Uuid,
    description: &ProcessDescription,
) -> Result<(), StoreError> {
    let description = json(description)?;
    let sql =
        sql!("UPDATE {store.tables().process} SET description = ${description} WHERE id = ${id}");
    let statement = store.statement(sql);
    store.execute(WRITE, statement).await.map(drop)
}

fn json(value: &impl serde::Serialize) -> Result<String, StoreError> {
    let json = serde_json::to_string(value);
    json.map_err(|error| StoreError::new(StoreErrorKind::Other, WRITE, error))
}
