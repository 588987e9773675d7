//! The table of runtimes. Its times are always those of the database, since a test clock jumps over heartbeats.

use outbox_core::{
    error::{StoreError, StoreErrorKind},
    store::{Process, ProcessDescription, ProcessStore},
};
use sea_orm::{DbErr, Value};
use uuid::Uuid;

use crate::{Clock, SeaOrm, db::text::clip, store::Upsert};

const WRITE: &str = "record a runtime";
const READ: &str = "list the runtimes";

impl ProcessStore for SeaOrm {
    async fn heartbeat(
        &self,
        id: Uuid,
        description: &ProcessDescription,
        error: Option<&str>,
    ) -> Result<(), StoreError> {
        let (table, now) = (&self.tables().process, self.dialect().now(&Clock::Database));
        let description = serde_json::to_string(description)
            .map_err(|error| StoreError::new(StoreErrorKind::Other, WRITE, error))?;
        let update = format!(
            "UPDATE {table} SET heartbeat_at = {now}, last_error = COALESCE(?, last_error) WHERE id = ?"
        );
        let insert = format!(
            "INSERT INTO {table} (last_error, id, service, description, started_at, heartbeat_at) \
             VALUES (?, ?, ?, ?, {now}, {now})"
        );
        let mut values: Vec<Value> = vec![clip(error).into(), id.into()];
        let update = self.sql(&update, values.clone());
        values.extend([self.service.name().into(), description.into()]);
        let insert = self.sql(&insert, values);
        self.upsert(WRITE, &Upsert { update, insert })
            .await
            .map(drop)
    }

    async fn mark_stopped(&self, id: Uuid) -> Result<(), StoreError> {
        let (table, now) = (&self.tables().process, self.dialect().now(&Clock::Database));
        let sql =
            format!("UPDATE {table} SET heartbeat_at = {now}, stopped_at = {now} WHERE id = ?");
        self.execute(WRITE, self.sql(&sql, vec![id.into()]))
            .await
            .map(drop)
    }

    async fn processes(&self) -> Result<Vec<Process>, StoreError> {
        let sql = format!(
            "SELECT id, service, description, last_error, {} AS started, {} - {} AS heartbeat_age, \
             CASE WHEN stopped_at IS NULL THEN 0 ELSE 1 END AS stopped FROM {} ORDER BY started_at, id",
            self.micros("started_at"),
            self.dialect().micros(&self.dialect().now(&Clock::Database)),
            self.micros("heartbeat_at"),
            self.tables().process
        );
        let processes = self.fetch(READ, self.sql(&sql, vec![]), |row| {
            let description = serde_json::from_str(&row.get::<String>("description")?);
            Ok(Process {
                id: row.get("id")?,
                service: row.get("service")?,
                description: description.map_err(|error| DbErr::Type(error.to_string()))?,
                started_at: row.get("started")?,
                heartbeat_age: row.get("heartbeat_age")?,
                stopped: row.get("stopped")?,
                last_error: row.get("last_error")?,
            })
        });
        processes.await
    }

    async fn delete_process(&self, id: Uuid) -> Result<(), StoreError> {
        let (table, own) = (&self.tables().process, self.service.owns("service"));
        let sql = format!("DELETE FROM {table} WHERE id = ? AND {own}");
        self.execute(WRITE, self.sql(&sql, vec![id.into()]))
            .await
            .map(drop)
    }
}
