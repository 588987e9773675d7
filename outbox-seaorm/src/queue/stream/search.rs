//! Searches the stream and the queues for the messages with an ordering key.

use outbox_core::{
    broker::{FoundMessage, MessageQuery},
    error::StoreError,
    wire,
};

use crate::{SeaOrm, queue::message};

const FIND: &str = "look for messages with a key";
/// The number of recent messages that a search reads. Keys have no column and no index, so each row must be parsed.
const LATEST: usize = 10_000;

/// Finds the messages with a key. A query by id finds nothing here, because the [admin's](crate::admin) trace answers it.
pub(crate) async fn find(
    store: &SeaOrm,
    wanted: &MessageQuery,
) -> Result<Vec<FoundMessage>, StoreError> {
    let MessageQuery::Key(key) = wanted else {
        return Ok(Vec::new());
    };
    let tables = store.tables();
    let no_payload =
        |columns: String| columns.replace("payload", "SUBSTR(payload, 1, 0) AS payload");
    // The queues are searched too, because a waiting message can be older than the latest messages of the stream.
    let waiting = format!(
        "SELECT {}, q.consumer FROM {} AS q JOIN {} AS m ON m.queue = q.name \
         WHERE {} ORDER BY stored_at DESC LIMIT {LATEST}",
        no_payload(message::columns(store)),
        tables.queue,
        tables.queue_message,
        store.service.owns("q.service")
    );
    let retained = format!(
        "SELECT {}, NULL AS consumer FROM {} ORDER BY seq DESC LIMIT {LATEST}",
        no_payload(message::stream_columns(store)),
        tables.stream_message
    );
    let mut rows = Vec::new();
    for sql in [waiting, retained] {
        let found = store.fetch(FIND, store.sql(&sql, vec![]), |row| {
            Ok((message::read(row)?, row.get::<Option<String>>("consumer")?))
        });
        rows.extend(found.await?);
    }
    let mut found: Vec<FoundMessage> = Vec::new();
    for (stored, consumer) in rows {
        let Ok(envelope) = wire::incoming(&stored.message, stored.origin.stored_at) else {
            continue;
        };
        if envelope.key.as_deref() != Some(key) {
            continue;
        }
        let same =
            |known: &&mut FoundMessage| known.id == envelope.id && known.source == envelope.source;
        match found.iter_mut().find(same) {
            // A message occurs once per queue and in the stream, and the relay can have stored it twice.
            Some(known) => {
                let new = consumer.filter(|name| !known.waits_for.contains(name));
                known.waits_for.extend(new);
            }
            None => found.push(FoundMessage {
                id: envelope.id,
                source: envelope.source.clone(),
                event_type: envelope.event_type.clone(),
                key: envelope.key.clone(),
                origin: stored.origin,
                waits_for: consumer.into_iter().collect(),
            }),
        }
    }
    Ok(found)
}

/// Returns all messages of the stream, in their order.
#[cfg(feature = "testing")]
pub(crate) async fn all(
    store: &SeaOrm,
) -> Result<Vec<outbox_core::broker::WireMessage>, StoreError> {
    let columns = message::stream_columns(store);
    let table = &store.tables().stream_message;
    let statement = store.sql(
        &format!("SELECT {columns} FROM {table} ORDER BY seq"),
        vec![],
    );
    store
        .fetch("read what was published", statement, |row| {
            Ok(message::read(row)?.message)
        })
        .await
}
