//! Dead letters of the outbox and of the consumers.

use std::{
    fmt,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use serde::de::IgnoredAny;
use uuid::Uuid;

use super::{error::AdminError, id::DeadLetterId};
use crate::{
    broker::{Broker, DeadLetter, DeadLetterBroker, Origin, Wanted},
    bus::Bus,
    headers::Headers,
    store::{AdminStore, HeldFilter, HeldReason, HeldRow, MessageKey, OrderedStore, in_source},
    telemetry::one_line,
    wire,
};

/// Payload bytes that one listing reads at most; a longer listing is cut, never too large for memory.
pub(super) const LISTING_BYTES: usize = 16 * 1024 * 1024;

/// How many dead letters are read at once where all are read.
const PAGE: usize = 1000;

/// The dead letters of one service: its events in an outbox, and the messages of its consumers in a broker.
pub struct DeadLetters<S: AdminStore + OrderedStore, B: Broker> {
    bus: Bus<S>,
    /// Ordered consumers have letters of their own.
    broker: S::Ordered<B>,
}

/// Which dead letters to list.
#[derive(Debug, Clone, Default)]
#[allow(
    clippy::exhaustive_structs,
    reason = "callers build it with `..Default::default()`"
)]
pub struct DeadLetterFilter {
    /// Only messages of this consumer, and no events of the outbox.
    pub consumer: Option<String>,
    /// Only dead letters with this [cause](super::DeadLetterCause::id).
    pub cause: Option<String>,
    /// Only those that were dead letters at this time.
    pub until: Option<SystemTime>,
    /// For paging: only events of the outbox with a higher id.
    pub after_outbox: i64,
    /// For paging: only messages of consumers with a higher number.
    pub after_consumer: u64,
    /// The maximum number of events, and the maximum number of messages. 0 means 100.
    pub limit: u32,
}

impl DeadLetterFilter {
    fn matches(&self, letter: &DeadLetterSummary) -> bool {
        let cause = self.cause.as_deref();
        self.until.is_none_or(|until| letter.dead_at <= until)
            && cause.is_none_or(|cause| letter.cause() == cause)
    }
}

/// A dead letter without its body.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetterSummary {
    /// Its id.
    pub id: DeadLetterId,
    /// The consumer that could not handle it. `None` for an event of the outbox.
    pub consumer: Option<String>,
    /// The message's id, if it could be read.
    pub message_id: Option<Uuid>,
    pub(super) attempt_id: Option<Uuid>,
    /// The event's stable name, if it could be read.
    pub event_type: Option<String>,
    /// The subject.
    pub subject: String,
    /// The ordering key.
    pub key: Option<String>,
    /// Why it became a dead letter, such as `out-of-attempts`.
    pub reason: String,
    /// The last error, on one line.
    pub error: String,
    /// The first error, if it differs from the last one.
    pub first_error: Option<String>,
    /// The number of failed attempts.
    pub attempts: u32,
    /// How often it was delivered to the consumer. `None` for an event of the outbox.
    pub deliveries: Option<u64>,
    /// How often it was replayed.
    pub replays: u32,
    /// When it failed for the first time, if known.
    pub first_failed_at: Option<SystemTime>,
    /// When it became a dead letter.
    pub dead_at: SystemTime,
    /// Where the original message is stored. `None` for an event of the outbox.
    pub origin: Option<Origin>,
    /// The body's size in bytes.
    pub size: usize,
}

/// A dead letter with its headers and body.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetterDetail {
    /// The data that a listing shows.
    pub summary: DeadLetterSummary,
    /// The headers of the message.
    pub headers: Headers,
    /// The body. It can contain personal data.
    pub payload: Bytes,
}

impl fmt::Debug for DeadLetterDetail {
    /// Shows neither header values nor the body: both can be secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DeadLetterDetail")
            .field("summary", &self.summary)
            .field("headers", &self.headers)
            .finish_non_exhaustive()
    }
}

impl<S: AdminStore + OrderedStore, B: Broker> DeadLetters<S, B> {
    pub(super) fn new(bus: Bus<S>, broker: B) -> Self {
        let broker = bus.store().ordered(broker);
        Self { bus, broker }
    }

    /// Lists dead letters: first those of the outbox, then those of the consumers, each from old to new.
    ///
    /// # Errors
    ///
    /// [`AdminError`].
    pub async fn list(
        &self,
        filter: &DeadLetterFilter,
    ) -> Result<Vec<DeadLetterSummary>, AdminError> {
        let limit = if filter.limit == 0 { 100 } else { filter.limit };
        let mut found = Vec::new();
        if filter.consumer.is_none() {
            self.list_rows(filter, limit as usize, &mut found).await?;
        }
        let events = found.len();
        self.list_letters(filter, events + limit as usize, &mut found)
            .await?;
        Ok(found)
    }

    /// Calls `see` with each dead letter that matches, page by page. The limit of `filter` does not count.
    ///
    /// # Errors
    ///
    /// [`AdminError`].
    pub async fn each(
        &self,
        filter: &DeadLetterFilter,
        mut see: impl FnMut(&DeadLetterSummary),
    ) -> Result<(), AdminError> {
        let mut filter = filter.clone();
        let mut page = Vec::new();
        while filter.consumer.is_none() {
            self.list_rows(&filter, PAGE, &mut page).await?;
            let Some(last) = page.last() else { break };
            if let DeadLetterId::Outbox(id) = last.id {
                filter.after_outbox = id;
            }
            page.drain(..).for_each(|letter| see(&letter));
        }
        loop {
            self.list_letters(&filter, PAGE, &mut page).await?;
            let Some(last) = page.last() else { break };
            if let DeadLetterId::Consumer(number) = last.id {
                filter.after_consumer = number;
            }
            page.drain(..).for_each(|letter| see(&letter));
        }
        Ok(())
    }

    pub(crate) fn store(&self) -> &S {
        self.bus.store()
    }

    pub(super) fn broker(&self) -> &S::Ordered<B> {
        &self.broker
    }

    /// The name under which this bus publishes.
    pub(super) fn source(&self) -> &str {
        self.bus.prepare().source()
    }

    /// The dead letters of consumers with this message or key.
    pub(super) async fn letters_with(
        &self,
        wanted: &Wanted,
    ) -> Result<Vec<DeadLetterSummary>, AdminError> {
        let letters = self.broker.dead_letters_with(wanted).await?;
        let summaries = letters
            .iter()
            .map(|(number, letter)| of_letter(*number, letter));
        Ok(summaries
            .filter(|letter| match wanted {
                Wanted::Id(id) => letter.message_id == Some(*id),
                Wanted::Key(key) => letter.key == Some(one_line(key, 200)),
            })
            .collect())
    }

    pub(super) fn target(&self) -> &str {
        self.bus.target()
    }

    /// The number of messages that consumers could not handle. [`Bus::backlog`] has the number of dead events of the
    /// outbox.
    ///
    /// # Errors
    ///
    /// [`AdminError`].
    pub async fn count_of_consumers(&self) -> Result<u64, AdminError> {
        Ok(self.broker.dead_letter_count().await?)
    }

    /// Adds letters of consumers until `found` has `most`, a part at a time.
    async fn list_letters(
        &self,
        filter: &DeadLetterFilter,
        most: usize,
        found: &mut Vec<DeadLetterSummary>,
    ) -> Result<(), AdminError> {
        let (consumer, mut after) = (filter.consumer.as_deref(), filter.after_consumer);
        while found.len() < most {
            let left = most - found.len();
            let letters = self.broker.dead_letters(consumer, after, left).await?;
            let Some((last, _)) = letters.last() else {
                break;
            };
            after = *last;
            let summaries = letters
                .iter()
                .map(|(number, letter)| of_letter(*number, letter));
            found.extend(summaries.filter(|letter| filter.matches(letter)));
        }
        Ok(())
    }

    /// Adds dead rows until `found` has `most`. Large ones are read a part at a time, and their bodies dropped.
    async fn list_rows(
        &self,
        filter: &DeadLetterFilter,
        most: usize,
        found: &mut Vec<DeadLetterSummary>,
    ) -> Result<(), AdminError> {
        let mut after = filter.after_outbox;
        while found.len() < most {
            let dead = HeldFilter {
                reasons: vec![HeldReason::Dead],
                after_id: Some(after),
                limit: u32::try_from(most - found.len()).unwrap_or(u32::MAX),
                max_bytes: LISTING_BYTES,
            };
            let rows = self.bus.store().held(self.bus.target(), &dead).await?;
            let Some(last) = rows.last() else { break };
            after = last.id;
            let summaries = rows.iter().map(of_row);
            found.extend(summaries.filter(|letter| filter.matches(letter)));
        }
        Ok(())
    }

    /// Returns a dead letter with its headers and body. `None` if it does not exist, or no longer.
    ///
    /// # Errors
    ///
    /// [`AdminError`].
    pub async fn show(&self, id: DeadLetterId) -> Result<Option<DeadLetterDetail>, AdminError> {
        match id {
            DeadLetterId::Outbox(id) => {
                let row = self.bus.store().held_row(self.bus.target(), id).await?;
                Ok(row
                    .filter(|row| row.reason == HeldReason::Dead)
                    .map(|row| DeadLetterDetail {
                        summary: of_row(&row),
                        headers: match wire::outgoing(&row.row, self.bus.prepare().source()) {
                            Ok(message) => message.headers,
                            // They may be the reason why it cannot be published.
                            Err(_) => [("as stored".to_owned(), one_line(&row.row.headers, 1000))]
                                .into_iter()
                                .collect(),
                        },
                        payload: row.row.payload,
                    }))
            }
            DeadLetterId::Consumer(number) => {
                let letter = self.broker.dead_letter_by_number(number).await?;
                Ok(letter.map(|letter| DeadLetterDetail {
                    summary: of_letter(number, &letter),
                    headers: letter.message.headers,
                    payload: letter.message.payload,
                }))
            }
        }
    }

    /// Publishes an event again, or delivers a message again to the consumer that could not handle it. The attempts
    /// start from zero. Returns `false` if the dead letter does not exist, or no longer. So it is harmless to call this
    /// method twice.
    ///
    /// # Errors
    ///
    /// [`AdminError`]. The dead letter still exists then.
    pub async fn replay(&self, id: DeadLetterId) -> Result<bool, AdminError> {
        match id {
            DeadLetterId::Outbox(id) => {
                let replayed = self.bus.store().replay_dead(self.bus.target(), id).await?;
                self.bus.notify_relay();
                Ok(replayed)
            }
            DeadLetterId::Consumer(number) => Ok(self.broker.replay(number).await?),
        }
    }

    /// Replaces the body of a dead letter, and returns the letter's new id. `None` if the dead letter does not exist, or no
    /// longer. The message keeps its id and headers. [`replay`](Self::replay) then publishes or delivers it with the new body.
    ///
    /// # Errors
    ///
    /// [`AdminError`], also if the old body is JSON and the new one is not, or if later messages of a consumer wait for this
    /// dead letter. If the broker fails after it has stored the edited dead letter, the old one can remain beside it.
    pub async fn edit(
        &self,
        id: DeadLetterId,
        payload: Bytes,
    ) -> Result<Option<DeadLetterId>, AdminError> {
        let Some(old) = self.show(id).await? else {
            return Ok(None);
        };
        let is_json = |body: &[u8]| serde_json::from_slice::<IgnoredAny>(body).is_ok();
        if is_json(&old.payload) && !is_json(&payload) {
            return Err(AdminError::Refused("the new body is not JSON".to_owned()));
        }
        match id {
            DeadLetterId::Outbox(row) => {
                let (store, target) = (self.bus.store(), self.bus.target());
                let edited = store.edit_dead(target, row, &payload).await?;
                Ok(edited.then_some(id))
            }
            DeadLetterId::Consumer(number) => {
                if self.broker.blocks_its_key(number).await? {
                    return Err(AdminError::Refused(
                        "later messages of its key wait for this dead letter, so its body cannot be changed: discard it, \
                         and publish a corrected event".to_owned(),
                    ));
                }
                let Some(mut letter) = self.broker.dead_letter_by_number(number).await? else {
                    return Ok(None);
                };
                // Another time makes it another letter. A crash before the old one is discarded leaves both.
                let [.., high, low] = *Uuid::new_v5(&Uuid::NAMESPACE_OID, &payload).as_bytes();
                let moved = u64::from(u16::from_be_bytes([high, low])) + 1;
                letter.origin.stored_at += Duration::from_micros(moved);
                letter.message.payload = payload;
                let edited = self.broker.dead_letter(&letter).await?;
                self.broker.discard(number).await?;
                Ok(Some(DeadLetterId::Consumer(edited)))
            }
        }
    }

    /// Whether later messages of its key wait for this dead letter.
    ///
    /// # Errors
    ///
    /// [`AdminError`].
    pub async fn blocks_its_key(&self, id: DeadLetterId) -> Result<bool, AdminError> {
        match id {
            DeadLetterId::Outbox(id) => {
                let row = self.bus.store().held_row(self.bus.target(), id).await?;
                Ok(row.is_some_and(|row| row.reason == HeldReason::Dead && row.blocks_key))
            }
            DeadLetterId::Consumer(number) => Ok(self.broker.blocks_its_key(number).await?),
        }
    }

    /// Lets later messages of its key pass a dead letter that blocks them. The dead letter stays, and can be replayed later.
    /// Returns `false` if no messages wait for it.
    ///
    /// # Errors
    ///
    /// [`AdminError`].
    pub async fn release_key(&self, id: DeadLetterId) -> Result<bool, AdminError> {
        match id {
            DeadLetterId::Outbox(id) => {
                let released = self.bus.store().release_dead(self.bus.target(), id).await?;
                self.bus.notify_relay();
                Ok(released)
            }
            DeadLetterId::Consumer(number) => Ok(self.broker.release_key(number).await?),
        }
    }

    /// Deletes a dead letter. Returns `false` if it does not exist, or no longer.
    ///
    /// The consumer's inbox records the message. If the broker delivers it again, it has no effect.
    ///
    /// # Errors
    ///
    /// [`AdminError`].
    pub async fn discard(&self, id: DeadLetterId) -> Result<bool, AdminError> {
        match id {
            DeadLetterId::Outbox(id) => {
                let discarded = self.bus.store().discard_dead(self.bus.target(), id).await?;
                self.bus.notify_relay();
                Ok(discarded)
            }
            DeadLetterId::Consumer(number) => {
                let Some(letter) = self.broker.dead_letter_by_number(number).await? else {
                    return Ok(false);
                };
                // In this order: the inbox row would drop a replay that has won against this discard.
                let discarded = self.broker.discard(number).await?;
                if discarded
                    && let Ok(message) = wire::incoming(&letter.message, letter.origin.stored_at)
                {
                    self.store()
                        .record_discarded(&letter.consumer, MessageKey::of(&message))
                        .await?;
                }
                Ok(discarded)
            }
        }
    }
}

pub(super) fn of_row(held: &HeldRow) -> DeadLetterSummary {
    DeadLetterSummary {
        id: DeadLetterId::Outbox(held.id),
        consumer: None,
        message_id: Some(held.row.id),
        attempt_id: None,
        event_type: Some(one_line(&held.row.event_type, 200)),
        subject: one_line(&held.row.subject, 200),
        key: held.row.key.as_deref().map(|key| one_line(key, 200)),
        reason: "not-published".to_owned(),
        error: one_line(held.last_error.as_deref().unwrap_or("unknown"), 1000),
        first_error: held
            .first_error
            .as_deref()
            .filter(|first| Some(*first) != held.last_error.as_deref())
            .map(|error| one_line(error, 1000)),
        attempts: held.attempts,
        deliveries: None,
        replays: 0,
        first_failed_at: Some(held.held_at),
        dead_at: held.changed_at,
        origin: None,
        size: held.row.payload.len(),
    }
}

pub(super) fn of_letter(number: u64, letter: &DeadLetter) -> DeadLetterSummary {
    let envelope = wire::incoming(&letter.message, letter.origin.stored_at).ok();
    DeadLetterSummary {
        id: DeadLetterId::Consumer(number),
        consumer: Some(one_line(&letter.consumer, 200)),
        message_id: envelope.as_ref().map(|envelope| envelope.id),
        attempt_id: envelope
            .as_ref()
            .map(|envelope| in_source(&envelope.source, envelope.id)),
        event_type: envelope
            .as_ref()
            .map(|envelope| one_line(&envelope.event_type, 200)),
        subject: one_line(&letter.message.subject, 200),
        key: envelope
            .and_then(|envelope| envelope.key)
            .map(|key| one_line(&key, 200)),
        reason: letter.reason.to_string(),
        error: one_line(&letter.error, 1000),
        first_error: letter
            .first_error
            .as_deref()
            .map(|error| one_line(error, 1000)),
        attempts: letter.attempts,
        deliveries: Some(letter.deliveries),
        replays: letter.replays,
        first_failed_at: letter.first_failed_at,
        dead_at: letter.dead_at,
        origin: Some(letter.origin.clone()),
        size: letter.message.payload.len(),
    }
}

impl<S: AdminStore + OrderedStore, B: Broker> fmt::Debug for DeadLetters<S, B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DeadLetters")
            .field("bus", &self.bus)
            .finish_non_exhaustive()
    }
}
