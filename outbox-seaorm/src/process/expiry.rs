//! The counts of expired messages.

use outbox_core::{error::StoreError, store::Expiry};

use crate::{SeaOrm, db::rows::signed};

const READ: &str = "read the counts of expired messages";
const WRITE: &str = "count expired messages";

pub(super) async fn expiries(store: &SeaOrm) -> Result<Vec<Expiry>, StoreError> {
    let sql = format!(
        "SELECT consumer, checkpoint, lost, {} AS lost_micros FROM {}",
        store.micros("lost_at"),
        store.tables().expiry
    );
    let all = store.fetch(READ, store.sql(&sql, vec![]), |row| {
        let consumer: String = row.get("consumer")?;
        let Some(consumer) = store.service.unqualify(&consumer) else {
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

pub(super) async fn save_checkpoint(
    store: &SeaOrm,
    consumer: &str,
    old: Option<&str>,
    new: &str,
    lost: u64,
) -> Result<bool, StoreError> {
    let (table, consumer) = (&store.tables().expiry, store.service.qualify(consumer));
    let Some(old) = old else {
        let sql = format!("INSERT INTO {table} (consumer, checkpoint, lost) VALUES (?, ?, 0)");
        return store
            .insert_new(WRITE, store.sql(&sql, vec![consumer.into(), new.into()]))
            .await;
    };
    let at = if lost > 0 {
        store.now()
    } else {
        "lost_at".to_owned()
    };
    let sql = format!(
        "UPDATE {table} SET checkpoint = ?, lost = lost + ?, lost_at = {at} WHERE consumer = ? AND checkpoint = ?"
    );
    let values = vec![new.into(), signed(lost), consumer.into(), old.into()];
    Ok(store
        .execute(WRITE, store.sql(&sql, values))
        .await?
        .rows_affected()
        > 0)
}

/// Subtracts `count` from the consumer's count.
pub(crate) async fn acknowledge_loss(
    store: &SeaOrm,
    consumer: &str,
    count: u64,
) -> Result<(), StoreError> {
    let sql = format!(
        "UPDATE {} SET lost = CASE WHEN lost > ? THEN lost - ? ELSE 0 END WHERE consumer = ?",
        store.tables().expiry
    );
    let values = vec![
        signed(count),
        signed(count),
        store.service.qualify(consumer).into(),
    ];
    store
        .execute(WRITE, store.sql(&sql, values))
        .await
        .map(drop)
}
