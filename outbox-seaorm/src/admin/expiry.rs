//! The counts of expired messages.

use outbox_core::{
    error::StoreError,
    store::{Expiry, ExpiryStore},
};

use super::replays::signed;
use crate::SeaOrm;

const READ: &str = "read the counts of expired messages";
const WRITE: &str = "count expired messages";

impl ExpiryStore for SeaOrm {
    async fn expiries(&self) -> Result<Vec<Expiry>, StoreError> {
        let sql = format!(
            "SELECT consumer, checkpoint, lost, {} AS lost_micros FROM {}",
            self.micros("lost_at"),
            self.tables().expiry
        );
        let all = self.fetch(READ, self.sql(&sql, vec![]), |row| {
            let consumer: String = row.get("consumer")?;
            let Some(consumer) = self.service.unqualify(&consumer) else {
                return Ok(None);
            };
            Ok(Some(Expiry {
                consumer: consumer.to_owned(),
                checkpoint: row.get("checkpoint")?,
                lost: row.get("lost")?,
                lost_at: row.get("lost_micros")?,
            }))
        });
        Ok(all.await?.into_iter().flatten().collect())
    }

    async fn save_checkpoint(
        &self,
        consumer: &str,
        old: Option<&str>,
        new: &str,
        lost: u64,
    ) -> Result<bool, StoreError> {
        let (table, consumer) = (&self.tables().expiry, self.service.qualify(consumer));
        let Some(old) = old else {
            let sql = format!("INSERT INTO {table} (consumer, checkpoint, lost) VALUES (?, ?, 0)");
            return self
                .insert_new(WRITE, self.sql(&sql, vec![consumer.into(), new.into()]))
                .await;
        };
        let at = if lost > 0 {
            self.now()
        } else {
            "lost_at".to_owned()
        };
        let sql = format!(
            "UPDATE {table} SET checkpoint = ?, lost = lost + ?, lost_at = {at} WHERE consumer = ? AND checkpoint = ?"
        );
        let values = vec![new.into(), signed(lost), consumer.into(), old.into()];
        Ok(self
            .execute(WRITE, self.sql(&sql, values))
            .await?
            .rows_affected()
            > 0)
    }

    async fn acknowledge_loss(&self, consumer: &str, count: u64) -> Result<(), StoreError> {
        let sql = format!(
            "UPDATE {} SET lost = CASE WHEN lost > ? THEN lost - ? ELSE 0 END WHERE consumer = ?",
            self.tables().expiry
        );
        let values = vec![
            signed(count),
            signed(count),
            self.service.qualify(consumer).into(),
        ];
        self.execute(WRITE, self.sql(&sql, values)).await.map(drop)
    }
}
