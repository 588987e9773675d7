//! Checks that a stream still has the last message that it has confirmed, before the relay relies on the stream.
//!
//! A stream can lose its latest messages. New messages would hide the loss, and pruning (the deletion of old rows from
//! `outbox_confirmed`) would remove the only copies. So publishing and pruning wait for this check. A check after each
//! reconnect would not be enough: in a cluster, the stream's server can restart while the relay stays connected to
//! another server.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::{
    broker::{Confirmed, FailureKind, PublishAck, PublishFailure, Publisher, WireMessage},
    message::wire::LOST_SEQUENCE,
    telemetry::Chain,
};

/// The time for which the result of a check for lost messages stays valid. A broker cannot lose messages and be back
/// within this time, because a restart after a power failure takes longer. Each confirmation counts as a passed check,
/// so a busy stream gets no extra requests.
const VALID_FOR: Duration = Duration::from_millis(100);
/// The most subjects whose stream is remembered.
const MAX_SUBJECTS: usize = 10_000;
/// The largest message that gets the header [`LOST_SEQUENCE`]. With it, a larger one could exceed the broker's limit.
const MAX_MARKED: usize = 1_000_000;

pub(super) struct LossCheck {
    publisher: Arc<dyn Publisher>,
    timeout: Duration,
    state: Mutex<WatchedStreams>,
    /// The token that is cancelled when a stream has lost a message. The engine then ends.
    pub(super) lost: CancellationToken,
}

#[derive(Default)]
struct WatchedStreams {
    streams: HashMap<Arc<str>, WatchedStream>,
    stream_by_subject: HashMap<String, Arc<str>>,
    /// The former sequence of each lost event that is not confirmed again yet.
    lost_sequences: HashMap<Uuid, u64>,
}

struct WatchedStream {
    last_confirmed: Confirmed,
    last_check: Option<CheckResult>,
    /// A check takes this lock while it asks the broker. Concurrent checks of the stream wait for the lock and then
    /// reuse the answer, instead of asking again.
    request: Arc<tokio::sync::Mutex<()>>,
}

struct CheckResult {
    at: Instant,
    /// The publisher's connection at the time of the check. A reconnect makes the result invalid.
    connection: Option<u64>,
    result: Result<(), String>,
}

impl WatchedStream {
    /// Returns whether the stream has passed its last check, or `None` if the stream has no result.
    fn passed(&self) -> Option<bool> {
        self.last_check.as_ref().map(|answer| answer.result.is_ok())
    }
}

impl WatchedStreams {
    /// Forgets the subject's stream and its passed check. After a failed publish, the stream may have been deleted, and the
    /// subject may belong to another stream.
    fn on_publish_failed(&mut self, subject: &str) {
        let name = self.stream_by_subject.remove(subject);
        if let Some(stream) = name.and_then(|name| self.streams.get_mut(&name)) {
            stream.last_check.take_if(|answer| answer.result.is_ok());
        }
    }

    /// Returns whether the relay can trust this confirmation without checking the stream for lost messages again. A
    /// sequence that is not above the last confirmed one needs a check, because the stream may have been deleted and
    /// created again.
    fn is_expected(&mut self, ack: &PublishAck) -> bool {
        let Some(stream) = self.streams.get_mut(&ack.stream) else {
            return true;
        };
        if !ack.duplicate && ack.sequence <= stream.last_confirmed.sequence {
            stream.last_check = None;
        }
        stream.passed() == Some(true)
    }

    /// Records a confirmed message, and returns the state of its stream.
    fn watch(&mut self, message: Confirmed) -> &mut WatchedStream {
        let entry = self.streams.entry(message.stream.as_str().into());
        let stream = entry.or_insert_with(|| WatchedStream {
            last_confirmed: message.clone(),
            last_check: None,
            request: Arc::default(),
        });
        if message.sequence > stream.last_confirmed.sequence {
            stream.last_confirmed = message;
        }
        stream
    }
}

impl LossCheck {
    pub(super) fn new(publisher: Arc<dyn Publisher>, timeout: Duration) -> Self {
        Self {
            publisher,
            timeout,
            state: Mutex::default(),
            lost: CancellationToken::new(),
        }
    }

    /// Remembers the last message that a stream had confirmed before this relay started.
    pub(super) fn watch(&self, message: Confirmed) {
        self.state().watch(message);
    }

    /// Remembers the former sequences of lost events. Their consumers learn from these that the loss is repaired.
    pub(super) fn note_lost(&self, events: Vec<(Uuid, u64)>) {
        self.state().lost_sequences.extend(events);
    }

    /// Publishes a message after a check that its stream has lost no confirmed message. If the stream cannot be
    /// checked, the publish fails with `FailureKind::Unavailable`.
    pub(super) async fn publish(
        self: Arc<Self>,
        mut message: WireMessage,
    ) -> Result<PublishAck, PublishFailure> {
        let id = message.id.unwrap_or_default();
        let size = message.size();
        let lost_sequence = self.state().lost_sequences.get(&id).copied();
        if let Some(sequence) = lost_sequence.filter(|_| size <= MAX_MARKED) {
            message.headers.replace(LOST_SEQUENCE, sequence.to_string());
        }
        let subject = message.subject.clone();
        let connection = self.publisher.connection();
        let checked = self.check_subject(&subject).await;
        if connection.is_none() || self.publisher.connection() != connection {
            return Err(PublishFailure::new(
                FailureKind::Disconnected,
                "the connection to the broker was lost",
            ));
        }
        let unavailable = |reason| PublishFailure::new(FailureKind::Unavailable, reason);
        let published = match checked {
            Ok(()) => self.publisher.publish(message).await,
            Err(reason) => Err(unavailable(reason)),
        };
        let ack = published.inspect_err(|_| self.state().on_publish_failed(&subject))?;
        if !self.state().is_expected(&ack) {
            self.check(&ack.stream).await.map_err(unavailable)?;
        }
        let mut state = self.state();
        if lost_sequence.is_some() {
            state.lost_sequences.remove(&id);
        }
        if state.stream_by_subject.len() >= MAX_SUBJECTS {
            state.stream_by_subject.clear();
        }
        state
            .stream_by_subject
            .insert(subject, Arc::clone(&ack.stream));
        let stream = state.watch(Confirmed {
            id,
            stream: ack.stream.to_string(),
            sequence: ack.sequence,
            size: Some(size),
        });
        stream.last_check = Some(CheckResult {
            at: Instant::now(),
            connection,
            result: Ok(()),
        });
        Ok(ack)
    }

    /// Checks the subject's stream. If that stream is unknown, checks all streams.
    async fn check_subject(&self, subject: &str) -> Result<(), String> {
        let known = self.state().stream_by_subject.get(subject).cloned();
        if let Some(stream) = known {
            return self.check(&stream).await;
        }
        let any_fails = self
            .state()
            .streams
            .values()
            .any(|stream| stream.passed() == Some(false));
        if !any_fails && self.check_all().await.is_ok() {
            return Ok(());
        }
        // Some stream has failed its check. That must not stop the subjects of other streams, so the broker is asked
        // for this subject's stream, and only that stream is checked.
        match timeout(self.timeout, self.publisher.stream_of(subject)).await {
            Ok(Some(stream)) => self.check(&stream).await,
            _ => self.check_all().await,
        }
    }

    async fn check_all(&self) -> Result<(), String> {
        let streams: Vec<_> = self.state().streams.keys().cloned().collect();
        let results = join_all(streams.iter().map(|stream| self.check(stream))).await;
        results.into_iter().collect()
    }

    /// Checks that a stream still has its last confirmed message. The error says why the relay cannot rely on the stream now.
    /// If the stream has lost the message, the future never completes.
    pub(super) async fn check(&self, name: &str) -> Result<(), String> {
        let request = self
            .state()
            .streams
            .get(name)
            .map(|stream| Arc::clone(&stream.request));
        let Some(request) = request else {
            return Ok(());
        };
        let _request = request.lock().await;
        let connection = self.publisher.connection();
        let last = match self.state().streams.get(name) {
            None => return Ok(()),
            Some(WatchedStream {
                last_check: Some(answer),
                ..
            }) if answer.connection == connection && answer.at.elapsed() < VALID_FOR => {
                return answer.result.clone();
            }
            Some(stream) => stream.last_confirmed.clone(),
        };
        let lost = self.has_lost(&last).await;
        if lost == Ok(true) {
            // Cancelling `lost` ends the engine, which drops this future. Until then, this future keeps the stream's
            // lock, so no other event passes the check and is published to the stream.
            self.lost.cancel();
            return std::future::pending().await;
        }
        let result = lost.map(drop);
        if let Some(stream) = self.state().streams.get_mut(name) {
            stream.last_check = Some(CheckResult {
                at: Instant::now(),
                connection,
                result: result.clone(),
            });
        }
        result
    }

    /// Asks the broker whether it has lost a confirmed message. The error is a text for operators.
    pub(super) async fn has_lost(&self, message: &Confirmed) -> Result<bool, String> {
        let cause = match timeout(self.timeout, self.publisher.has_lost(message)).await {
            Ok(Ok(lost)) => return Ok(lost),
            Ok(Err(error)) => Chain(&error).to_string(),
            Err(_) => "it does not answer; check that its servers run".to_owned(),
        };
        let stream = &message.stream;
        Err(format!(
            "the relay cannot check whether stream `{stream}` has lost events: {cause}"
        ))
    }

    fn state(&self) -> MutexGuard<'_, WatchedStreams> {
        self.state.lock()
    }
}
