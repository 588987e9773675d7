//! Tombstones of dead messages.

use std::time::Duration;

use outbox_core::{
    broker::StreamPosition,
    error::{StoreError, StoreErrorKind},
    store::{MessageKey, TombstoneStore},
};
use sea_orm::Value;

use crate::{
    SeaOrm,
    db::{
        Upsert,
        clock::{duration_micros, time_micros},
        error::refused,
    },
};

const ADD: &str = "record a dead message";
const PRUNE: &str = "prune the tombstones of dead messages";

impl TombstoneStore for SeaOrm {
    async fn add_tombstone(
        &self,
        consumer: &str,
        message: MessageKey,
        origin: &StreamPosition,
    ) -> Result<StreamPosition, StoreError> {
        let (table, now) = (&self.tables().tombstone, self.now());
        let key: Vec<Value> = vec![
            message.fingerprint().into(),
            self.service.qualify(consumer).into(),
        ];
        let mut row = key.clone();
        let sequence = origin.sequence.cast_signed();
        row.extend([
            origin.stream.as_str().into(),
            sequence.into(),
            time_micros(origin.stored_at).into(),
        ]);
        let this = "fingerprint = ? AND consumer = ?";
        let insert = format!(
            "INSERT INTO {table} (fingerprint, consumer, origin_stream, origin_seq, stored_at, dead_at) \
             VALUES (?, ?, ?, ?, {}, {now})",
            self.time_parameter()
        );
        let upsert = Upsert {
            update: self.sql(
                &format!("UPDATE {table} SET dead_at = {now} WHERE {this}"),
                key.clone(),
            ),
            insert: self.sql(&insert, row),
        };
        self.upsert(ADD, &upsert).await?;
        let sql = format!(
            "SELECT origin_stream, origin_seq, {} AS stored_at FROM {table} WHERE {this}",
            self.micros("stored_at")
        );
        let first = self.fetch_one(ADD, self.sql(&sql, key), |row| {
            Ok(StreamPosition {
                stream: row.get("origin_stream")?,
                sequence: row.get::<i64>("origin_seq")?.cast_unsigned(),
                stored_at: row.get("stored_at")?,
            })
        });
        first
            .await?
            .ok_or_else(|| refused(StoreErrorKind::Busy, ADD, "the row was deleted meanwhile"))
    }

    /// One step into an index per consumer.
    async fn consumers_with_tombstones(
        &self,
        consumers: &[String],
        age: Duration,
    ) -> Result<Vec<String>, StoreError> {
        let until = self.dialect().later(&self.statement_time(), "?");
        let one = format!(
            "SELECT * FROM (SELECT consumer FROM {} WHERE consumer = ? AND dead_at < {until} ORDER BY dead_at LIMIT 1) AS t",
            self.tables().tombstone
        );
        let mut found = Vec::new();
        // SQLite limits the parts of a UNION.
        for consumers in consumers.chunks(100) {
            let values = consumers.iter().flat_map(|consumer| {
                [
                    self.service.qualify(consumer).into(),
                    (-duration_micros(age)).into(),
                ]
            });
            let sql = vec![one.as_str(); consumers.len()].join(" UNION ALL ");
            let statement = self.sql(&sql, values.collect());
            found.extend(
                self.fetch(PRUNE, statement, |row| row.get::<String>("consumer"))
                    .await?,
            );
        }
        let found = found
            .iter()
            .filter_map(|consumer| self.service.unqualify(consumer));
        Ok(found.map(str::to_owned).collect())
    }

    async fn prune_tombstones(&self, consumer: &str, age: Duration) -> Result<(), StoreError> {
        let (table, until) = (&self.tables().tombstone, self.later());
        let sql = format!("DELETE FROM {table} WHERE consumer = ? AND dead_at < {until}");
        let values = vec![
            self.service.qualify(consumer).into(),
            (-duration_micros(age)).into(),
        ];
        self.execute(PRUNE, self.sql(&sql, values)).await.map(drop)
    }
}
