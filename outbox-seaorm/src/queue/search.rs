//! Looking for messages by their ordering key.

use outbox_core::{
    broker::{FoundMessage, Wanted},
    error::StoreError,
    wire,
};

use super::message::{self, COLUMNS, WIDTH};
use crate::{SeaOrm, rows};

const FIND: &str = "look for messages with a key";
/// Keys have no column and no index.
const LATEST: usize = 10_000;

/// A message by its id is found with the rest of its [trace](crate::outbox).
pub(super) async fn find(store: &SeaOrm, wanted: &Wanted) -> Result<Vec<FoundMessage>, StoreError> {
    let Wanted::Key(key) = wanted else {
        return Ok(Vec::new());
    };
    let mut rows = Vec::new();
    // Those that wait can be older than the latest of all. Without a consumer, it is the copy for consumers that are added later.
    for latest in [
        "consumer <> '' ORDER BY stored_at",
        "consumer = '' ORDER BY seq",
    ] {
        let sql = format!(
            "SELECT {}, consumer FROM {} WHERE {latest} DESC LIMIT {LATEST}",
            COLUMNS.replace("payload", "''"),
            store.tables().queue_message
        );
        rows.extend(store.query(FIND, store.sql(&sql, vec![])).await?);
    }
    let mut found: Vec<FoundMessage> = Vec::new();
    for row in &rows {
        let stored = message::read(row, 0);
        let Ok(envelope) = wire::incoming(&stored.message, stored.origin.stored_at) else {
            continue;
        };
        if envelope.key.as_deref() != Some(key) {
            continue;
        }
        let consumer = rows::text(row, WIDTH).filter(|name| !name.is_empty());
        let consumer = consumer.map(|name| name.trim_end_matches("/replays").to_owned());
        let same =
            |known: &&mut FoundMessage| known.id == envelope.id && known.source == envelope.source;
        match found.iter_mut().find(same) {
            // The relay can have stored it twice.
            Some(known) => {
                let new = consumer.filter(|name| !known.waits_for.contains(name));
                known.waits_for.extend(new);
            }
            None => found.push(FoundMessage {
                id: envelope.id,
                source: envelope.source.clone(),
                event_type: envelope.event_type.clone(),
                origin: stored.origin,
                waits_for: consumer.into_iter().collect(),
            }),
        }
    }
    Ok(found)
}

/// All messages within the retention, in their order.
#[cfg(feature = "testing")]
pub(crate) async fn all(
    store: &SeaOrm,
) -> Result<Vec<outbox_core::broker::WireMessage>, StoreError> {
    let sql = format!(
        "SELECT {COLUMNS} FROM {} WHERE consumer = '' ORDER BY seq",
        store.tables().queue_message
    );
    let found = store
        .query("read what was published", store.sql(&sql, vec![]))
        .await?;
    Ok(found
        .iter()
        .map(|row| message::read(row, 0).message)
        .collect())
}
