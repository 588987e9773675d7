//! Maintains `outbox_process`, which has one row per runtime.
//!
//! The table always uses the database's clock. A test's clock can jump ahead, and live processes would then seem dead.

use outbox_core::{
    error::{StoreError, StoreErrorKind},
    store::{Process, ProcessDescription, ProcessStatus},
};
use sea_orm::{DbErr, Value};
use uuid::Uuid;

use crate::{
    Clock, SeaOrm,
    db::{Upsert, text::clip},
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
    let update_sql = format!(
        "UPDATE {table} SET heartbeat_at = {now}, last_error = COALESCE(?, last_error), status = ? WHERE id = ?"
    );
    let insert_sql = format!(
        "INSERT INTO {table} (last_error, status, id, service, description, pool_id, max_connections, started_at, heartbeat_at) \
         VALUES (?, ?, ?, ?, ?, ?, ?, {now}, {now})"
    );
    let mut values: Vec<Value> = vec![clip(error.as_deref()).into(), json(status)?, id.into()];
    let update = store.sql(&update_sql, values.clone());
    values.extend([store.service.name().into(), json(description)?]);
    let pools = &store.connections;
    // Behind a pooler, the process's connections do not count against the server's limit.
    let at_server = (!pools.is_pooled()).then(|| i64::from(pools.usage().max));
    values.extend([pools.id.into(), at_server.into()]);
    let insert = store.sql(&insert_sql, values);
    let upsert = Upsert {
        update,
        insert,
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
    let sql = format!(
        "UPDATE {table} SET heartbeat_at = {now}, stopped_at = {now}, status = ? WHERE id = ?"
    );
    store
        .execute(WRITE, store.sql(&sql, vec![json(status)?, id.into()]))
        .await
        .map(drop)
}

pub(crate) async fn delete_process(store: &SeaOrm, id: Uuid) -> Result<(), StoreError> {
    let table = &store.tables().process;
    let own = store.service.owns("service");
    let sql = format!("DELETE FROM {table} WHERE id = ? AND {own}");
    store
        .execute(WRITE, store.sql(&sql, vec![id.into()]))
        .await
        .map(drop)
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
    let status = match statuses {
        Statuses::OfOwnService => format!(
            "CASE WHEN {} THEN status END",
            store.service.owns("service")
        ),
        Statuses::Naming(id) => format!(
            "CASE WHEN {} AND status LIKE '%{id}%' THEN status END",
            store.service.owns("service")
        ),
        // `NULLIF('', '')` is a NULL of the type text. A bare `NULL` would have no type.
        Statuses::Omitted => "NULLIF('', '')".to_owned(),
    };
    let sql = format!(
        "SELECT id, service, description, {status} AS status, last_error, {} AS started, {} - {} AS heartbeat_age, \
             CASE WHEN stopped_at IS NULL THEN 0 ELSE 1 END AS stopped FROM {} ORDER BY started_at, id",
        store.micros("started_at"),
        store
            .dialect()
            .micros(&store.dialect().now(&Clock::Database)),
        store.micros("heartbeat_at"),
        store.tables().process
    );
    let processes = store.fetch(READ, store.sql(&sql, vec![]), |row| {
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
    let sql = format!(
        "UPDATE {} SET description = ? WHERE id = ?",
        store.tables().process
    );
    let statement = store.sql(&sql, vec![json(description)?, id.into()]);
    store.execute(WRITE, statement).await.map(drop)
}

fn json(value: &impl serde::Serialize) -> Result<Value, StoreError> {
    let json = serde_json::to_string(value).map(Value::from);
    json.map_err(|error| StoreError::new(StoreErrorKind::Other, WRITE, error))
}
