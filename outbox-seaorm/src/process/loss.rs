//! The record of each consumer's loss, for all brokers.

use outbox_core::{error::StoreError, store::Loss};

use crate::{SeaOrm, db::rows::signed};

const READ: &str = "read the records of lost messages";
const WRITE: &str = "record lost messages";

pub(super) async fn losses(store: &SeaOrm) -> Result<Vec<Loss>, StoreError> {
    let sql = format!(
        "SELECT consumer, checkpoint, reason, lost, {} AS lost_micros FROM {}",
        store.micros("lost_at"),
        store.tables().loss
    );
    let all = store.fetch(READ, store.sql(&sql, vec![]), |row| {
        let consumer: String = row.get("consumer")?;
        let Some(consumer) = store.service.unqualify(&consumer) else {
            return Ok(None);
        };
        Ok(Some(Loss {
            consumer: consumer.to_owned(),
            checkpoint: row.get("checkpoint")?,
            reason: row.get("reason")?,
            count: row.get("lost")?,
            at: row.get("lost_micros")?,
        }))
    });
    Ok(all.await?.into_iter().flatten().collect())
}

pub(super) async fn save_checkpoint(
    store: &SeaOrm,
    old: Option<&str>,
    new: &Loss,
) -> Result<bool, StoreError> {
    let (table, now) = (&store.tables().loss, store.now());
    let mut values = vec![
        new.checkpoint.as_str().into(),
        new.reason.clone().into(),
        signed(new.count),
        store.service.qualify(&new.consumer).into(),
    ];
    let is_saved = if let Some(old) = old {
        let at = if new.reason.is_some() {
            &now
        } else {
            "lost_at"
        };
        let sql = format!(
            "UPDATE {table} SET checkpoint = ?, reason = COALESCE(?, reason), lost = lost + ?, lost_at = {at} \
             WHERE consumer = ? AND checkpoint = ?"
        );
        values.push(old.into());
        store
            .execute(WRITE, store.sql(&sql, values))
            .await?
            .rows_affected()
            > 0
    } else {
        let sql = format!(
            "INSERT INTO {table} (checkpoint, reason, lost, consumer, lost_at) VALUES (?, ?, ?, ?, {now})"
        );
        store
            .insert_new(WRITE, store.sql(&sql, values), "consumer")
            .await?
    };
    if is_saved && let Some(problem) = outbox_core::internal::loss::problem(new) {
        tracing::error!(consumer = new.consumer, "{problem}");
    }
    Ok(is_saved)
}

/// Ends the loss that an operator has seen. A later loss stays.
pub(crate) async fn acknowledge(
    store: &SeaOrm,
    consumer: &str,
    count: u64,
    reason: &str,
) -> Result<(), StoreError> {
    // `reason` comes first, because MySQL would read the new `lost`.
    let sql = format!(
        "UPDATE {} SET reason = CASE WHEN lost > ? OR reason <> ? THEN reason END, \
         lost = CASE WHEN lost > ? THEN lost - ? ELSE 0 END WHERE consumer = ?",
        store.tables().loss
    );
    let values = vec![
        signed(count),
        reason.into(),
        signed(count),
        signed(count),
        store.service.qualify(consumer).into(),
    ];
    store
        .execute(WRITE, store.sql(&sql, values))
        .await
        .map(drop)
}
