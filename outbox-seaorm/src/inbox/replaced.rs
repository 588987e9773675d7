//! Writes the inbox rows of messages that a newer message has replaced, so that a later copy counts as a duplicate.

use outbox_core::{error::StoreError, store::MessageKey};

use super::{discard, outcome::InboxOutcome};
use crate::db::Db;

const RECORD: &str = "record replaced messages in the inbox";

/// Inserts the rows of `messages`. If one of the ids is taken, MySQL and SQLite also leave out other rows.
pub(super) async fn record(
    store: &Db,
    consumer: &str,
    messages: &[MessageKey],
) -> Result<(), StoreError> {
    let mut messages = messages.to_vec();
    // The rows go in ascending order, as those of handlers do. That prevents deadlocks.
    messages.sort_by_key(MessageKey::id);
    messages.dedup_by_key(|message| message.id());
    for insert in discard::insert_all(store, consumer, &messages, InboxOutcome::Replaced) {
        store
            .insert_new(RECORD, insert, "message_id, consumer")
            .await?;
    }
    Ok(())
}
