//! Deletes the old messages that were kept for consumers that are added later.

use outbox_core::error::StoreError;

use super::consumers::ALL;
use crate::{SeaOrm, clock::Clock, rows};

const PRUNE: &str = "delete old messages";
const PAGE: i64 = 1000;

pub(crate) async fn delete_old(store: &SeaOrm) -> Result<(), StoreError> {
    // A test can move its clock by days, and still wants to see what was published.
    if matches!(store.inner.clock, Clock::Manual(_)) {
        return Ok(());
    }
    let messages = &store.tables().queue_message;
    let now = store.dialect().micros(&store.now());
    let retention = i64::try_from(store.inner.message_retention.as_nanos()).unwrap_or(i64::MAX);
    let rest = format!("FROM {messages} WHERE consumer = '{ALL}' AND seq > ?");
    let select = format!("SELECT seq, {now} * 1000 - stored_at {rest} ORDER BY seq LIMIT ?");
    let delete = format!("DELETE {rest} AND seq <= ?");
    // The first row shows whether there is anything to delete.
    let (mut after, mut limit) = (0, 1);
    loop {
        let page = store
            .query(PRUNE, store.sql(&select, vec![after.into(), limit.into()]))
            .await?;
        let old = page
            .iter()
            .take_while(|row| rows::int(row, 1) > Some(retention));
        let Some(last) = old.last().and_then(|row| rows::int(row, 0)) else {
            return Ok(());
        };
        store
            .execute(PRUNE, store.sql(&delete, vec![after.into(), last.into()]))
            .await?;
        (after, limit) = (last, PAGE);
        // Otherwise a busy service would always have one more row.
        if page.last().and_then(|row| rows::int(row, 0)) != Some(last) {
            return Ok(());
        }
    }
}
