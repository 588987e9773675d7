//! Derives the ids of the events that a handler publishes.
//!
//! A handler runs again if its database has lost the commit, and its events can have been published by then. With equal
//! ids, the inbox of the next service drops the second copies.
//!
//! An id is derived only in the transaction that has the inbox row, or a checkpoint. Any other transaction can commit in each
//! attempt, and a later attempt would give the id to another event.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use parking_lot::Mutex;
use uuid::{Builder, Uuid};

use crate::{
    message::envelope::Envelope,
    store::{BeginRule, BusTx, CheckpointCounts, MessageKey, Store, in_source},
};

/// A message's id gives the time of a derived id, unless the message has occurred this much later. A timer that sets
/// itself again would otherwise keep its first time forever.
const MAX_LAG: Duration = Duration::from_mins(10);

/// The number of events that one call has published, by a hash of all other inputs of their ids.
#[derive(Debug, Default)]
pub(crate) struct Ordinals(Mutex<HashMap<Uuid, u64>>);

/// The inputs of the ids that are known before the event.
#[derive(Debug, Clone)]
pub(crate) struct IdSource {
    inbox: Arc<str>,
    /// For each handled message, the id behind its idempotency key.
    messages: Vec<Uuid>,
    rule: Arc<BeginRule>,
    place: Place,
}

/// The transaction in which an event is published.
#[derive(Debug, Clone, Copy)]
enum Place {
    /// The transaction has neither the inbox row nor a checkpoint.
    Other,
    Inbox,
    /// A chunk of a long job, which has begun at this checkpoint.
    Chunk(CheckpointCounts),
    /// Only the database knows whether the transaction has the row of this message, as a nested one has.
    Unknown(MessageKey),
}

impl IdSource {
    pub(crate) const fn new(inbox: Arc<str>, messages: Vec<Uuid>, rule: Arc<BeginRule>) -> Self {
        Self {
            inbox,
            messages,
            rule,
            place: Place::Other,
        }
    }

    /// Returns the source for the events of `tx`.
    pub(super) fn within<S: Store>(self, tx: &BusTx<'_, S>) -> Self {
        let is_lent = |addresses: [usize; 2]| {
            S::address(&tx.writer).is_some_and(|address| addresses.contains(&address))
        };
        let place = match (tx.unit.map(|unit| &unit.chunk), self.rule.inbox_row()) {
            (Some(Some(chunk)), _) => Place::Chunk(chunk.began_at),
            (_, None) => Place::Other,
            (_, Some(row)) if row.addresses.is_some_and(is_lent) => Place::Inbox,
            (Some(None), Some(row)) if row.addresses.is_some() => Place::Other,
            (_, Some(row)) => Place::Unknown(row.message),
        };
        Self { place, ..self }
    }

    pub(super) fn in_inbox_transaction(self) -> Self {
        Self {
            place: Place::Inbox,
            ..self
        }
    }

    /// Returns whether the handler inserts the inbox row itself, and so must run its statements in that transaction.
    pub(super) fn offers_row(&self) -> bool {
        self.rule
            .inbox_row()
            .is_some_and(|row| row.addresses.is_none())
    }

    /// Returns the inbox and the message whose row the database must look for, before an id can be derived.
    pub(super) fn doubt(&self) -> Option<(&str, MessageKey)> {
        match self.place {
            Place::Unknown(message) => Some((&self.inbox, message)),
            Place::Other | Place::Inbox | Place::Chunk(_) => None,
        }
    }

    /// Returns the id of the next event of this type. Returns `None` if the event needs a new id.
    pub(super) fn next(
        &self,
        service: &str,
        causes: &[Arc<Envelope<Bytes>>],
        event_type: &str,
        ordinals: &Ordinals,
    ) -> Option<Uuid> {
        let chunk = match self.place {
            Place::Other | Place::Unknown(_) => return None,
            Place::Inbox => String::new(),
            Place::Chunk(chunk) => format!("{} {}", chunk.number.unwrap_or(-1), chunk.saves),
        };
        let messages = causes.iter().zip(&self.messages);
        let mut messages =
            Vec::from_iter(messages.map(|(cause, id)| in_source(&cause.source, *id)));
        messages.sort_unstable();
        // Two services can have consumers of one name, which take the same message.
        let mut inputs = format!("{service}\n{}\n{event_type}\n{chunk}\n", self.inbox).into_bytes();
        inputs.extend(messages.iter().flat_map(Uuid::as_bytes));
        let series = Uuid::new_v5(&Uuid::NAMESPACE_OID, &inputs);
        let ordinal = *ordinals
            .0
            .lock()
            .entry(series)
            .and_modify(|count| *count += 1)
            .or_default();

        let hash = Uuid::new_v5(&series, &ordinal.to_be_bytes());
        let time = causes.iter().map(|cause| time_of(cause)).max()?;
        let millis = time
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_millis();
        let bytes = hash.as_bytes().last_chunk()?;
        Some(Builder::from_unix_timestamp_millis(millis.try_into().ok()?, bytes).into_uuid())
    }
}

/// Returns a time that all copies of a message share. The copy from a repeated handler has another `occurred_at`.
fn time_of(message: &Envelope<Bytes>) -> SystemTime {
    let of_id = message.id.get_timestamp().and_then(|timestamp| {
        let (seconds, nanos) = timestamp.to_unix();
        UNIX_EPOCH.checked_add(Duration::new(seconds, nanos))
    });
    let is_recent = |time: &SystemTime| {
        let lag = message.occurred_at.duration_since(*time);
        lag.unwrap_or_else(|early| early.duration()) < MAX_LAG
    };
    of_id.filter(is_recent).unwrap_or(message.occurred_at)
}
