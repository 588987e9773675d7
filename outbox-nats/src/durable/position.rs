//! Remembers the position of each durable in this process, so that a durable that has to be created again continues at
//! the right message.
//!
//! A durable needs a replacement if it was deleted, or if it is ahead of its stream. The latter happens when a power
//! cut loses the stream's last messages, while the durable's position survives. New messages then get the sequences of
//! the lost ones, and servers before 2.15 never deliver them. A replacement starts too early rather than too late,
//! since the inbox drops messages that were handled before.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use outbox_core::broker::BrokerError;
use parking_lot::{Mutex, MutexGuard};
use time::OffsetDateTime;

use super::settings::filters;
use crate::api::{Api, ConsumerInfo, JsonSettings, Part, StreamInfo, code, server_time};

/// The positions of all durables that this process reads.
#[derive(Debug, Clone, Default)]
pub(crate) struct DurablePositions {
    durables: Arc<Mutex<HashMap<DurableKey, DurablePosition>>>,
    /// `true` once the server has denied the permission to read stored messages through the API. No further read is
    /// tried, because each one would log an error on the server and in this process.
    pub(crate) denied: Arc<AtomicBool>,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct DurableKey {
    stream: String,
    name: String,
}

impl DurableKey {
    fn new(stream: &str, name: &str) -> Self {
        Self {
            stream: stream.to_owned(),
            name: name.to_owned(),
        }
    }
}

impl DurablePositions {
    /// Returns a handle to this process's record of a durable's position. All handles of one durable see the same
    /// record. The record is empty until a subscription opens the durable.
    pub(crate) fn of(&self, stream: &str, name: &str) -> DurablePosition {
        let mut positions = self.durables.lock();
        let key = DurableKey::new(stream, name);
        positions.entry(key).or_default().clone()
    }

    /// Forgets a durable that is not needed any more.
    pub(crate) fn forget(&self, stream: &str, name: &str) {
        let mut positions = self.durables.lock();
        positions.remove(&DurableKey::new(stream, name));
    }

    /// Returns the streams in which this process has opened a durable of this name.
    pub(crate) fn streams_of(&self, name: &str) -> Vec<String> {
        let positions = self.durables.lock();
        positions
            .iter()
            .filter(|(key, position)| key.name == name && position.lock().is_some())
            .map(|(key, _)| key.stream.clone())
            .collect()
    }
}

/// Returns the age of the first message that a durable has not settled. Returns `None` if there is no such message, or
/// without the permission to read the stream.
pub(crate) async fn oldest_unsettled(
    api: &Api,
    positions: &DurablePositions,
    stream: &str,
    name: &str,
) -> Result<Option<Duration>, BrokerError> {
    if positions.denied.load(Ordering::Relaxed) {
        return Ok(None);
    }
    let info = match api.consumer(stream, name).await {
        Ok(info) if info.num_ack_pending + info.num_pending == 0 => return Ok(None),
        Ok(info) => info,
        // A deleted stream has no messages that could be redelivered.
        Err(error) if error.is(code::STREAM_NOT_FOUND) => return Ok(None),
        Err(error) => {
            return Err(error.while_doing(format_args!(
                "look up consumer `{name}` of stream `{stream}`"
            )));
        }
    };
    let first = first_unsettled(api, positions, stream, name, &info).await?;
    Ok(first.map(|message| message.age))
}

/// A message that a durable has not settled.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Unsettled {
    pub(crate) sequence: u64,
    pub(crate) age: Duration,
}

/// Finds the first message that was unsettled at the time of `info`. Returns `None` if there is no such message, or
/// without the permission to read the stream.
pub(crate) async fn first_unsettled(
    api: &Api,
    positions: &DurablePositions,
    stream: &str,
    name: &str,
    info: &ConsumerInfo,
) -> Result<Option<Unsettled>, BrokerError> {
    if positions.denied.load(Ordering::Relaxed) || info.num_ack_pending + info.num_pending == 0 {
        return Ok(None);
    }
    let mut found = Vec::new();
    for filter in filters(&info.config) {
        match api
            .next_message(stream, &filter, ack_floor(info) + 1, Part::Head)
            .await
        {
            Ok(Some(stored)) => {
                let age = server_time(&info.ts) - stored.stored_at;
                found.push(Unsettled {
                    sequence: stored.sequence,
                    age: age.try_into().unwrap_or_default(),
                });
            }
            Ok(None) => {}
            Err(error) if error.is_denied() => {
                positions.denied.store(true, Ordering::Relaxed);
                return Ok(None);
            }
            Err(error) => {
                return Err(error.while_doing(format_args!(
                    "find the first unsettled message of consumer `{name}` in stream `{stream}`"
                )));
            }
        }
    }
    Ok(found.into_iter().min_by_key(|message| message.sequence))
}

/// The position of one durable, as this process knows it.
#[derive(Debug, Clone, Default)]
pub(crate) struct DurablePosition(Arc<Mutex<Option<KnownPosition>>>);

#[derive(Debug, Clone)]
pub(super) struct KnownPosition {
    /// The time at which the stream was created. A stream that was created again has another time, and reuses the
    /// sequences.
    pub(super) stream_created: String,
    /// The time at which the durable was created.
    pub(super) durable_created: OffsetDateTime,
    /// The sequence up to which all messages are settled.
    pub(super) ack_floor: u64,
    /// The server's time at which a check last found that the stream has lost no message before the durable's position.
    pub(super) checked_at: OffsetDateTime,
    /// The message with the highest sequence that this process has received.
    pub(super) last_delivery: Option<LastDelivery>,
    /// `true` while a check for lost messages is under way. The check tests whether the stream still has the message
    /// `last_delivery`. So that field stays fixed until the check ends: a message that arrived after the loss would
    /// pass the test.
    pub(super) awaits_check: bool,
    /// The durable's settings when they were last read. They include its filters and the state of a backfill.
    pub(super) settings: Arc<JsonSettings>,
    /// The stream's settings when the durable was opened. Empty without the permission to read them.
    stream_settings: Arc<JsonSettings>,
}

/// The sequence and the time of a delivered message. If the stream later has a message with another time at this
/// sequence, the stream has lost the delivered message and reused its sequence.
#[derive(Debug, Clone, Copy)]
pub(super) struct LastDelivery {
    pub(super) sequence: u64,
    pub(super) stored_at: OffsetDateTime,
}

impl DurablePosition {
    pub(super) fn lock(&self) -> MutexGuard<'_, Option<KnownPosition>> {
        self.0.lock()
    }

    /// Records a durable that was just created, and forgets the position of its predecessor.
    pub(crate) fn created(&self, stream: Option<&StreamInfo>, info: &ConsumerInfo) {
        *self.lock() = None;
        self.opened(stream, info);
    }

    /// Records the durable that a subscription has opened. The known progress is kept if the durable is still the same
    /// one.
    pub(crate) fn opened(&self, stream: Option<&StreamInfo>, info: &ConsumerInfo) {
        let stream_settings = Arc::new(
            stream
                .map(|stream| stream.config.clone())
                .unwrap_or_default(),
        );
        let stream_created = stream.map(|stream| stream.created.clone());
        let mut known = self.lock();
        let before = known.take().filter(|known| known.is_of(info));
        *known = Some(KnownPosition {
            stream_created: stream_created.unwrap_or_default(),
            durable_created: server_time(&info.created),
            ack_floor: ack_floor(info).max(before.as_ref().map_or(0, |known| known.ack_floor)),
            checked_at: server_time(&info.ts),
            last_delivery: before.and_then(|known| known.last_delivery),
            awaits_check: false,
            stream_settings,
            settings: Arc::new(info.config.clone()),
        });
    }

    /// Updates the ack floor and the settings from a new response of the server, unless the durable was replaced.
    pub(crate) fn update(&self, info: &ConsumerInfo) {
        if let Some(known) = self.lock().as_mut()
            && known.is_of(info)
        {
            known.ack_floor = known.ack_floor.max(ack_floor(info));
            known.settings = Arc::new(info.config.clone());
        }
    }

    /// Returns the settings that the stream had when the durable was opened.
    pub(crate) fn stream_settings(&self) -> Option<Arc<JsonSettings>> {
        self.lock()
            .as_ref()
            .map(|known| known.stream_settings.clone())
    }

    /// Returns the settings that the durable had when they were last read.
    pub(crate) fn settings(&self) -> Option<JsonSettings> {
        self.lock().as_ref().map(|known| (*known.settings).clone())
    }

    /// Records that a check has ended, and has found that the stream has lost none of the messages that the durable has
    /// delivered.
    pub(crate) fn check_passed(&self, info: &ConsumerInfo) {
        self.update(info);
        if let Some(known) = self.lock().as_mut() {
            known.checked_at = server_time(&info.ts);
            known.awaits_check = false;
            let reached = info.delivered.stream_seq;
            known.last_delivery = known.last_delivery.filter(|last| last.sequence <= reached);
        }
    }

    /// Records that the stream may have lost its last messages, and that a check has begun.
    pub(crate) fn begin_check(&self) {
        if let Some(known) = self.lock().as_mut() {
            known.awaits_check = true;
        }
    }

    /// Remembers the delivered message with the highest sequence. A later check for lost messages tests whether the
    /// stream still has this message.
    pub(crate) fn delivered(&self, sequence: u64, stored_at: OffsetDateTime) {
        if let Some(known) = self.lock().as_mut()
            && !known.awaits_check
            && known
                .last_delivery
                .is_none_or(|last| last.sequence < sequence)
        {
            known.last_delivery = Some(LastDelivery {
                sequence,
                stored_at,
            });
        }
    }

    /// Returns the known position, or `None` if `info` describes another durable, which has replaced the known one.
    pub(super) fn of(&self, info: &ConsumerInfo) -> Option<KnownPosition> {
        self.lock().clone().filter(|known| known.is_of(info))
    }
}

impl KnownPosition {
    /// Returns the latest time at which the stream is known not to have lost messages: the time of the last successful
    /// check, or the time at which the last delivered message was stored.
    pub(super) fn complete_at(&self) -> OffsetDateTime {
        self.last_delivery
            .map_or(self.checked_at, |last| last.stored_at.max(self.checked_at))
    }

    /// Returns whether `info` describes the known durable, and not a replacement.
    fn is_of(&self, info: &ConsumerInfo) -> bool {
        was_created_at(info, self.durable_created)
    }
}

/// Compares with a tolerance, because a restart of server 2.10 changes the time of creation by less than a millisecond.
pub(crate) fn was_created_at(info: &ConsumerInfo, time: OffsetDateTime) -> bool {
    (time - server_time(&info.created)).abs() < Duration::from_millis(500)
}

/// Returns the sequence up to which all messages are settled. The server's `ack_floor` is not enough: for a durable
/// that did not start with the first message, server 2.10 reports 0 until a message is settled.
pub(crate) fn ack_floor(info: &ConsumerInfo) -> u64 {
    if info.num_ack_pending == 0 {
        info.delivered.stream_seq
    } else {
        info.ack_floor.stream_seq
    }
}
