//! Reads what has become of a message whose earlier deliveries its broker does not count.

use std::time::Duration;

use outbox_core::{
    broker::StreamPosition,
    error::StoreError,
    store::{EarlierLetter, LetterPlace, MessageKey, Recorded},
};
use uuid::Uuid;

use super::resolve::WILL_BLOCK;
use crate::{SeaOrm, db::dialect::sql, inbox::letter};

const READ: &str = "look for the earlier outcome of a message";

pub(crate) async fn letter(
    store: &SeaOrm,
    consumer: &str,
    inbox: &str,
    key: MessageKey,
    origin: &StreamPosition,
) -> Result<Option<EarlierLetter>, StoreError> {
    let mut letters = letter::open_letters(store, None, inbox, &[key]).await?;
    letters.retain(|letter| letter.compare(&key) == Some(Recorded::Dead));
    letters.sort_by_key(|letter| letter.consumer != consumer);
    Ok(letters.into_iter().find_map(|letter| {
        let place = match (letter.consumer == consumer, letter.origin == *origin) {
            (true, true) if letter.blocking_seq == Some(WILL_BLOCK) => LetterPlace::MustBlock,
            (true, true) => LetterPlace::ThisCopy,
            _ if !letter.stops_copies() => return None,
            (true, false) => LetterPlace::OtherCopy,
            (false, _) => LetterPlace::Partner,
        };
        Some(EarlierLetter {
            place,
            reason: letter.reason,
            error: letter.error,
            attempts: letter.attempts,
        })
    }))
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
