//! Tombstones of dead messages.

use std::time::{Duration, SystemTime};

use outbox_core::{
    broker::Origin,
    error::{StoreError, StoreErrorKind},
    store::{MessageKey, TombstoneStore},
};
use sea_orm::{DbErr, QueryResult, Value};

use crate::{
    SeaOrm,
    attempt_log::Write,
    clock::duration_micros,
    error::{failed, refused},
    queue::nanos,
    rows,
};

const ADD: &str = "record a dead message";
const PRUNE: &str = "prune the tombstones of dead messages";

impl TombstoneStore for SeaOrm {
    async fn add_tombstone(
        &self,
        consumer: &str,
        message: MessageKey,
        origin: &Origin,
    ) -> Result<Origin, StoreError> {
        let (table, now) = (&self.tables().tombstone, self.now());
        let key: Vec<Value> = vec![message.fingerprint().into(), consumer.into()];
        let mut row = key.clone();
        let sequence = origin.sequence.cast_signed();
        row.extend([
            origin.stream.as_str().into(),
            sequence.into(),
            nanos(origin.stored_at).into(),
        ]);
        let this = "fingerprint = ? AND consumer = ?";
        let columns = "origin_stream, origin_seq, stored_at";
        let insert = format!(
            "INSERT INTO {table} (fingerprint, consumer, {columns}, dead_at) VALUES (?, ?, ?, ?, ?, {now})"
        );
        let write = Write {
            update: self.sql(
                &format!("UPDATE {table} SET dead_at = {now} WHERE {this}"),
                key.clone(),
            ),
            insert: self.sql(&insert, row),
        };
        self.write(ADD, &write).await?;
        let read = self.sql(&format!("SELECT {columns} FROM {table} WHERE {this}"), key);
        match self.query(ADD, read).await?.first() {
            Some(row) => read_origin(row).map_err(|error| failed(ADD, &error)),
            None => Err(refused(
                StoreErrorKind::Busy,
                ADD,
                "the row was deleted meanwhile",
            )),
        }
    }

    async fn consumers_with_tombstones(&self, age: Duration) -> Result<Vec<String>, StoreError> {
        let (table, until) = (&self.tables().tombstone, self.later());
        let sql = format!("SELECT DISTINCT consumer FROM {table} WHERE dead_at < {until}");
        let found = self
            .query(PRUNE, self.sql(&sql, vec![(-duration_micros(age)).into()]))
            .await?;
        Ok(found.iter().filter_map(|row| rows::text(row, 0)).collect())
    }

    async fn prune_tombstones(&self, consumer: &str, age: Duration) -> Result<(), StoreError> {
        let (table, until) = (&self.tables().tombstone, self.later());
        let sql = format!("DELETE FROM {table} WHERE consumer = ? AND dead_at < {until}");
        let values = vec![consumer.into(), (-duration_micros(age)).into()];
        self.execute(PRUNE, self.sql(&sql, values)).await.map(drop)
    }
}

fn read_origin(row: &QueryResult) -> Result<Origin, DbErr> {
    let number = |name| row.try_get("", name).map(i64::cast_unsigned);
    Ok(Origin {
        stream: rows::text(row, 0).unwrap_or_default(),
        sequence: number("origin_seq")?,
        stored_at: SystemTime::UNIX_EPOCH + Duration::from_nanos(number("stored_at")?),
    })
}
