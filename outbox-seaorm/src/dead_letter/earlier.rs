//! Reads what has become of a message whose earlier deliveries its broker does not count.

use std::time::Duration;

use outbox_core::{
    broker::{DeadReason, StreamPosition},
    error::StoreError,
    store::{EarlierOutcome, MessageKey},
};
use uuid::Uuid;

use super::resolve::WILL_BLOCK;
use crate::{SeaOrm, db::dialect::sql, queue::message};

const READ: &str = "look for the earlier outcome of a message";

pub(crate) async fn outcome(
    store: &SeaOrm,
    consumer: &str,
    key: MessageKey,
    origin: &StreamPosition,
) -> Result<Option<EarlierOutcome>, StoreError> {
    let found = by_fingerprint(store, consumer, key.fingerprint(), origin).await?;
    if found.is_some() || key.tenant().is_none() {
        return Ok(found);
    }
    by_fingerprint(store, consumer, key.of_own_tenant().fingerprint(), origin).await
}

async fn by_fingerprint(
    store: &SeaOrm,
    consumer: &str,
    fingerprint: Uuid,
    origin: &StreamPosition,
) -> Result<Option<EarlierOutcome>, StoreError> {
    let stored = store.micros("stored_at");
    // The table is usually empty. With a plain `=`, PostgreSQL then keeps a plan that reads all letters of the consumer.
    let select = sql!(
        "SELECT state, reason, blocking_seq, origin_stream, origin_seq, {stored} AS stored_micros \
         FROM {store.tables().dead_letter} WHERE consumer = ${store.service.qualify(consumer)} \
         AND fingerprint BETWEEN ${fingerprint} AND ${fingerprint} ORDER BY fingerprint"
    );
    let found = store.fetch_one(READ, store.statement(select), |row| {
        if message::origin(row)? != *origin
            || !matches!(&*row.get::<String>("state")?, "dead" | "replaying")
        {
            return Ok(None);
        }
        let reason =
            DeadReason::from_name(&row.get::<String>("reason")?).unwrap_or(DeadReason::Rejected);
        Ok(Some(match row.get::<Option<i64>>("blocking_seq")? {
            Some(WILL_BLOCK) => EarlierOutcome::Blocking(reason),
            _ => EarlierOutcome::Dead,
        }))
    });
    Ok(found.await?.flatten())
}

/// Returns the time until the next attempt at a message, unless an operator has ended its delay.
pub(crate) async fn retry_delay(
    store: &SeaOrm,
    consumer: &str,
    id: Uuid,
) -> Result<Option<Duration>, StoreError> {
    let now = store.now();
    let due = store.micros_or_zero("next_attempt_at");
    let present = store.micros_or_zero(&now);
    let select = sql!(
        "SELECT {due} - {present} AS delay FROM {store.tables().attempt} WHERE message_id = ${id} \
         AND consumer = ${store.service.qualify(consumer)} AND next_attempt_at > {now} AND request IS NULL"
    );
    store
        .fetch_one(READ, store.statement(select), |row| row.get("delay"))
        .await
}
