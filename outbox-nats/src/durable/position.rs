//! The positions of durables, so that one that is lost or wrong continues at the right message.
//!
//! A durable can be deleted, and it can be ahead of its stream: a power cut takes the last messages of
//! the stream, the durable's position survives, and new messages get the numbers of those that were
//! lost. Servers before 2.15 never deliver them. In both cases the durable is made again. It then
//! delivers too much rather than too little, since the inbox drops what was handled before.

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
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::settings::filters;
use crate::api::{Api, ConsumerInfo, JsonSettings, StreamInfo, code};

/// The positions of all durables that this process reads.
#[derive(Debug, Clone, Default)]
pub(crate) struct DurablePositions {
    durables: Arc<Mutex<HashMap<(String, String), DurablePosition>>>,
    /// The permission to read messages from the streams is missing. It is not tried again, as each time the server logs an
    /// error, and so do we.
    pub(crate) denied: Arc<AtomicBool>,
}

impl DurablePositions {
    pub(crate) fn of(&self, stream: &str, name: &str) -> DurablePosition {
        let mut positions = self.durables.lock();
        let key = (stream.to_owned(), name.to_owned());
        positions.entry(key).or_default().clone()
    }

    /// Forgets a durable that is not needed any more.
    pub(crate) fn forget(&self, stream: &str, name: &str) {
        let mut positions = self.durables.lock();
        positions.remove(&(stream.to_owned(), name.to_owned()));
    }

    /// The streams from which a durable of this name is read.
    pub(crate) fn streams_of(&self, name: &str) -> Vec<String> {
        let positions = self.durables.lock();
        positions
            .iter()
            .filter(|((_, other), position)| other == name && position.lock().is_some())
            .map(|((stream, _), _)| stream.clone())
            .collect()
    }
}

/// The age of the first message that a durable has not settled; `None` if there is none, or without the permission to read
/// the stream.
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
        // A stream that is gone delivers nothing.
        Err(error) if error.is(code::STREAM_NOT_FOUND) => return Ok(None),
        Err(error) => {
            return Err(error.while_doing(format_args!(
                "look up consumer `{name}` of stream `{stream}`"
            )));
        }
    };
    let first = first_unsettled(api, positions, stream, name, &info).await?;
    Ok(first.map(|it| it.age))
}

/// A message that a durable has not settled.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Unsettled {
    pub(crate) sequence: u64,
    pub(crate) age: Duration,
}

/// The first message that was not settled at the time of `info`. `None` as with [`oldest_unsettled`].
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
        match api.next_message(stream, &filter, ack_floor(info) + 1).await {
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
    Ok(found.into_iter().min_by_key(|it| it.sequence))
}

/// The position of one durable, as this process knows it.
#[derive(Debug, Clone, Default)]
pub(crate) struct DurablePosition(Arc<Mutex<Option<KnownPosition>>>);

#[derive(Debug, Clone)]
pub(super) struct KnownPosition {
    /// When the stream was created: one that was made again has other numbers.
    pub(super) stream: String,
    /// When the durable was created.
    pub(super) durable: OffsetDateTime,
    /// Everything up to this sequence is settled.
    pub(super) ack_floor: u64,
    /// The server's time when stream and durable were last compared, and agreed.
    pub(super) agreed: OffsetDateTime,
    /// The latest message that was delivered here: its sequence, and when it was stored.
    pub(super) seen: Option<(u64, OffsetDateTime)>,
    /// The stream may have lost messages since then, so later deliveries are not kept in `seen`.
    pub(super) doubted: bool,
    /// The latest settings, with the filters and a pending backfill.
    settings: Arc<JsonSettings>,
    /// The stream's settings when the durable was opened. Empty without the permission to read them.
    stream_settings: Arc<JsonSettings>,
}

impl DurablePosition {
    pub(super) fn lock(&self) -> MutexGuard<'_, Option<KnownPosition>> {
        self.0.lock()
    }

    /// A subscription has made the durable.
    pub(crate) fn created(&self, stream: Option<&StreamInfo>, info: &ConsumerInfo) {
        *self.lock() = None;
        self.opened(stream, info);
    }

    /// A subscription has found the durable.
    pub(crate) fn opened(&self, stream: Option<&StreamInfo>, info: &ConsumerInfo) {
        let stream_settings = Arc::new(
            stream
                .map(|stream| stream.config.clone())
                .unwrap_or_default(),
        );
        let stream = stream.map(|stream| stream.created.clone());
        let mut known = self.lock();
        let before = known.take().filter(|known| known.is_of(info));
        *known = Some(KnownPosition {
            stream: stream.unwrap_or_default(),
            durable: server_time(&info.created),
            ack_floor: ack_floor(info).max(before.as_ref().map_or(0, |known| known.ack_floor)),
            agreed: server_time(&info.ts),
            seen: before.and_then(|known| known.seen),
            doubted: false,
            stream_settings,
            settings: Arc::new(info.config.clone()),
        });
    }

    /// The server was asked for the durable again.
    pub(crate) fn update(&self, info: &ConsumerInfo) {
        if let Some(known) = self.lock().as_mut()
            && known.is_of(info)
        {
            known.ack_floor = known.ack_floor.max(ack_floor(info));
            known.settings = Arc::new(info.config.clone());
        }
    }

    /// The settings that the stream had when the durable was opened.
    pub(crate) fn stream_settings(&self) -> Option<Arc<JsonSettings>> {
        self.lock()
            .as_ref()
            .map(|known| known.stream_settings.clone())
    }

    /// The settings that the durable had when it was last seen.
    pub(crate) fn settings(&self) -> Option<JsonSettings> {
        self.lock().as_ref().map(|known| (*known.settings).clone())
    }

    /// The durable was compared with its stream, and they agree.
    pub(crate) fn agreed(&self, info: &ConsumerInfo) {
        self.update(info);
        if let Some(known) = self.lock().as_mut() {
            known.agreed = server_time(&info.ts);
            known.doubted = false;
            let reached = info.delivered.stream_seq;
            known.seen = known.seen.filter(|(sequence, _)| *sequence <= reached);
        }
    }

    /// The stream may have lost its last messages.
    pub(crate) fn doubt(&self) {
        if let Some(known) = self.lock().as_mut() {
            known.doubted = true;
        }
    }

    /// A message was delivered.
    pub(crate) fn delivered(&self, sequence: u64, stored_at: OffsetDateTime) {
        if let Some(known) = self.lock().as_mut()
            && !known.doubted
            && known.seen.is_none_or(|(latest, _)| latest < sequence)
        {
            known.seen = Some((sequence, stored_at));
        }
    }

    /// The known position of this durable. It is empty if others have created the durable again.
    pub(super) fn of(&self, info: &ConsumerInfo) -> Option<KnownPosition> {
        self.lock().clone().filter(|known| known.is_of(info))
    }
}

impl KnownPosition {
    /// The latest time at which the stream is known to have been complete.
    pub(super) fn sound(&self) -> OffsetDateTime {
        let seen = self.seen.map(|(_, stored_at)| stored_at);
        seen.map_or(self.agreed, |seen| seen.max(self.agreed))
    }

    /// Whether this is about the same durable, and not about one that was made again. A restart of server
    /// 2.10 changes the time of creation by less than a millisecond.
    fn is_of(&self, info: &ConsumerInfo) -> bool {
        (self.durable - server_time(&info.created)).abs() < Duration::from_millis(500)
    }
}

/// The sequence up to which everything is settled. For a consumer that did not start with the first message, server
/// 2.10 reports an `ack_floor` of 0 until a message is settled.
pub(crate) fn ack_floor(info: &ConsumerInfo) -> u64 {
    if info.num_ack_pending == 0 {
        info.delivered.stream_seq
    } else {
        info.ack_floor.stream_seq
    }
}

/// A time that the server sent; this host's time if it cannot be parsed.
pub(crate) fn server_time(text: &str) -> OffsetDateTime {
    OffsetDateTime::parse(text, &Rfc3339).unwrap_or_else(|_| OffsetDateTime::now_utc())
}
