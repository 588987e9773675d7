//! This module reads the ranges of a comparison in pages, and looks their messages up in the database.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use futures_util::{StreamExt, TryStreamExt, stream::BoxStream};
use uuid::Uuid;

use super::comparison::{Finding, Presence};
use crate::{
    broker::{
        BrokerError, PassedMessage, PassedRange, StreamPosition, SubscribingBroker, WireMessage,
    },
    error::{BoxError, StoreError},
    message::foreign,
    store::{KnownOrigins, MessageKey, Recorded, RuntimeStore, SubjectRecord},
};

/// The most messages that one statement looks up.
const PAGE: usize = 512;

/// How the inbox knows a message.
pub(crate) struct Identified {
    pub(crate) key: MessageKey,
    /// `None` if this build has no handler for the message.
    pub(crate) inbox: Option<Arc<str>>,
}

/// The handlers of a consumer, which can give a message its id and its tenant.
pub(crate) trait Identify: Send + Sync + 'static {
    fn has_inbox(&self) -> bool;

    /// See [`ConsumerDescription::key_scheme`](crate::store::ConsumerDescription::key_scheme).
    fn key_scheme(&self) -> String;

    /// Returns `None` if the message's headers cannot be decoded.
    fn identify(&self, message: &WireMessage, origin: &StreamPosition) -> Option<Identified>;
}

/// A message of a range, with what the database has of it.
pub(super) struct Compared {
    pub(super) passed: PassedMessage,
    presence: Presence,
}

impl Compared {
    pub(super) const fn finding(&self) -> Finding<'_> {
        Finding {
            origin: &self.passed.origin,
            is_settled: self.passed.is_settled,
            presence: self.presence,
        }
    }
}

/// The next message of one filter in one stream.
struct Cursor {
    head: PassedMessage,
    later: BoxStream<'static, Result<PassedMessage, BrokerError>>,
    /// The durable's last delivery.
    delivered: u64,
}

/// One pass over the ranges of a comparison.
pub(super) struct Scan<'a, S> {
    cursors: Vec<Cursor>,
    lookup: Lookup<'a, S>,
}

impl<'a, S: RuntimeStore> Scan<'a, S> {
    /// Returns `None` if the ranges have no message.
    pub(super) async fn open(
        store: &'a S,
        broker: &dyn SubscribingBroker,
        consumer: &'a str,
        handlers: &'a dyn Identify,
        ranges: &[PassedRange],
    ) -> Result<Option<Self>, BoxError> {
        let mut cursors = Vec::new();
        for range in ranges {
            for mut later in broker.read_passed(range).await? {
                let delivered = range.present.window.delivered_sequence;
                cursors.extend(later.try_next().await?.map(|head| Cursor {
                    head,
                    later,
                    delivered,
                }));
            }
        }
        let Some(first) = cursors
            .iter()
            .map(|cursor| cursor.head.origin.sequence)
            .min()
        else {
            return Ok(None);
        };
        // A message moves from the queue and the letters to the inbox, so the inbox is read last.
        let known = store.known_origins(consumer, first).await?;
        let mut retrying = HashSet::new();
        if ranges
            .iter()
            .any(|range| range.present.window.ack_pending > 0)
        {
            retrying.extend(
                store
                    .broker_retries(consumer, std::time::Duration::ZERO)
                    .await?,
            );
        }
        let subjects = store.subscriptions().await?;
        Ok(Some(Self {
            cursors,
            lookup: Lookup {
                store,
                consumer,
                handlers,
                subjects,
                known,
                retrying,
            },
        }))
    }

    /// Returns the next messages, the earliest first. The last page is empty.
    pub(super) async fn next_page(&mut self) -> Result<Vec<Compared>, BoxError> {
        let mut page = Vec::new();
        let mut bytes = 0;
        while page.len() < PAGE
            && bytes < WireMessage::PAGE_BYTES
            && let Some(mut passed) = self.next().await?
        {
            foreign::normalize(&mut passed.message, &passed.origin);
            bytes += passed.message.payload.len();
            page.push(Compared {
                passed,
                presence: Presence::Present,
            });
        }
        self.lookup.run(&mut page).await?;
        Ok(page)
    }

    async fn next(&mut self) -> Result<Option<PassedMessage>, BrokerError> {
        let Some(index) = earliest(&self.cursors) else {
            return Ok(None);
        };
        let mut cursor = self.cursors.swap_remove(index);
        Ok(Some(match cursor.later.next().await.transpose()? {
            Some(next) => {
                let head = std::mem::replace(&mut cursor.head, next);
                self.cursors.push(cursor);
                head
            }
            None => cursor.head,
        }))
    }
}

/// Returns the index of the cursor with the next message. Returns `None` when each durable's last delivery is passed.
fn earliest(cursors: &[Cursor]) -> Option<usize> {
    cursors
        .iter()
        .find(|cursor| cursor.head.is_settled || cursor.head.origin.sequence <= cursor.delivered)?;
    let origins = || cursors.iter().map(|cursor| &cursor.head.origin);
    let stream = &origins().min_by_key(|origin| origin.stored_at)?.stream;
    // Within a stream, the sequence decides, because a new leader's clock can be behind.
    let in_stream = origins()
        .enumerate()
        .filter(|(_, origin)| origin.stream == *stream);
    Some(in_stream.min_by_key(|(_, origin)| origin.sequence)?.0)
}

/// Finds out what the database has of a consumer's messages.
struct Lookup<'a, S> {
    store: &'a S,
    consumer: &'a str,
    handlers: &'a dyn Identify,
    subjects: SubjectRecord,
    known: KnownOrigins,
    /// The ids in the attempt log of the messages that the broker is going to redeliver.
    retrying: HashSet<Uuid>,
}

impl<S: RuntimeStore> Lookup<'_, S> {
    async fn run(&self, page: &mut [Compared]) -> Result<(), StoreError> {
        let mut by_inbox: BTreeMap<Arc<str>, Vec<(MessageKey, &mut Presence)>> = BTreeMap::new();
        for Compared { passed, presence } in page {
            let entry = self.subjects.entry(self.consumer, &passed.message.subject);
            if self.known.contains(&passed.origin) || entry.is_some_and(|entry| entry.is_removed) {
                continue;
            }
            let Some(Identified { key, inbox }) =
                self.handlers.identify(&passed.message, &passed.origin)
            else {
                *presence = Presence::Unknown;
                continue;
            };
            *presence = match &inbox {
                _ if self.retrying.contains(&key.id_in_source()) => Presence::Retrying,
                Some(_) => Presence::Missing,
                None => Presence::Unknown,
            };
            if self.handlers.has_inbox() {
                let inbox = inbox
                    .unwrap_or_else(|| entry.map_or(self.consumer, |entry| &entry.inbox).into());
                by_inbox.entry(inbox).or_default().push((key, presence));
            }
        }
        for (inbox, messages) in by_inbox {
            // The replay of a message whose id was taken has its inbox row under another id.
            let taken = self.find(&inbox, messages).await?;
            self.find(&inbox, taken).await?;
        }
        Ok(())
    }

    /// Marks the messages that `inbox` has. Returns the other keys of those whose id another message has.
    async fn find<'p>(
        &self,
        inbox: &str,
        messages: Vec<(MessageKey, &'p mut Presence)>,
    ) -> Result<Vec<(MessageKey, &'p mut Presence)>, StoreError> {
        let mut taken = Vec::new();
        if messages.is_empty() {
            return Ok(taken);
        }
        let keys = Vec::from_iter(messages.iter().map(|(key, _)| *key));
        for ((key, presence), recorded) in messages
            .into_iter()
            .zip(self.store.look_up(inbox, &keys).await?)
        {
            match recorded {
                Recorded::Duplicate | Recorded::Dead | Recorded::Cancelled => {
                    *presence = Presence::Present
                }
                Recorded::ReusedId => taken.push((key.apart(), presence)),
                Recorded::OtherTenant => taken.push((key.of_own_tenant().apart(), presence)),
                Recorded::New | Recorded::Unfinished => {}
            }
        }
        Ok(taken)
    }
}
