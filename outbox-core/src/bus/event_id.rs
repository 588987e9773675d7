//! Derives the ids of the events that a handler publishes.
//!
//! A handler runs again if its database has lost the commit, and its events can have been published by then. With equal
//! ids, the inbox of the next service drops the second copies.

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
    store::{BeginRule, CheckpointCounts, UnitOfWork, in_source},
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
    /// In a chunk of a long job, the checkpoint at which the chunk has begun.
    chunk: Option<CheckpointCounts>,
}

impl IdSource {
    pub(crate) const fn new(inbox: Arc<str>, messages: Vec<Uuid>, rule: Arc<BeginRule>) -> Self {
        Self {
            inbox,
            messages,
            rule,
            chunk: None,
        }
    }

    /// Returns the source for a transaction of `bus.begin()`. A transaction that may repeat has none, because each of its
    /// commits is meant to publish new events.
    pub(super) fn within(self, unit: &UnitOfWork) -> Option<Self> {
        let chunk = Some(unit.chunk.as_ref()?.began_at);
        Some(Self { chunk, ..self })
    }

    /// Returns the id of the next event of this type. Returns `None` if the event can commit without the inbox row and
    /// without a checkpoint, because a later attempt could give its id to another event.
    pub(super) fn next(
        &self,
        service: &str,
        causes: &[Arc<Envelope<Bytes>>],
        event_type: &str,
        ordinals: &Ordinals,
    ) -> Option<Uuid> {
        if self.chunk.is_none() && !self.rule.commits_with_inbox_row() {
            return None;
        }
        let messages = causes.iter().zip(&self.messages);
        let mut messages =
            Vec::from_iter(messages.map(|(cause, id)| in_source(&cause.source, *id)));
        messages.sort_unstable();
        let chunk = self.chunk.map_or_else(String::new, |chunk| {
            format!("{} {}", chunk.number.unwrap_or(-1), chunk.saves)
        });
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
