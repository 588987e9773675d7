//! Checks that a stream still has the last message that it has confirmed, before the relay relies on the stream.
//!
//! A stream loses its latest messages. New messages would hide the loss, and pruning would make it final. So both wait for
//! this check. A new connection is not the only reason for a check: in a cluster, the stream's server can restart while
//! the relay stays connected to another server.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures_util::future::join_all;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::{
    broker::{Confirmed, FailureKind, PublishFailure, Publisher, Receipt, WireMessage},
    telemetry::Chain,
};

/// How long a stream's answer is valid. No host boots in this time. A confirmation is an answer, too, so a busy stream
/// gets no extra requests.
const VALID_FOR: Duration = Duration::from_millis(100);
/// Subjects whose stream is remembered, at most.
const MAX_SUBJECTS: usize = 10_000;

pub(super) struct LossCheck<P> {
    publisher: Arc<P>,
    timeout: Duration,
    state: Mutex<State>,
    /// Cancelled when a stream has lost a message.
    pub(super) lost: CancellationToken,
}

#[derive(Default)]
struct State {
    streams: HashMap<Arc<str>, Stream>,
    stream_by_subject: HashMap<String, Arc<str>>,
}

struct Stream {
    last: Confirmed,
    answer: Option<Answer>,
    /// Locked during a request, so that all waiting events share its answer.
    request: Arc<tokio::sync::Mutex<()>>,
}

struct Answer {
    at: Instant,
    connection: Option<u64>,
    result: Result<(), String>,
}

impl State {
    fn watch(&mut self, message: Confirmed) -> &mut Stream {
        let stream = self.streams.entry(message.stream.as_str().into());
        let stream = stream.or_insert_with(|| Stream {
            last: message.clone(),
            answer: None,
            request: Arc::default(),
        });
        if message.sequence > stream.last.sequence {
            stream.last = message;
        }
        stream
    }
}

impl<P: Publisher> LossCheck<P> {
    pub(super) fn new(publisher: Arc<P>, timeout: Duration) -> Self {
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

    /// Publishes a message if its stream passes the check. Otherwise the stream counts as unavailable.
    pub(super) async fn publish(
        self: Arc<Self>,
        message: WireMessage,
    ) -> Result<Receipt, PublishFailure> {
        let (id, subject) = (message.id.unwrap_or_default(), message.subject.clone());
        let connection = self.publisher.connection();
        let checked = self.check_subject(&subject).await;
        if connection.is_none() || self.publisher.connection() != connection {
            return Err(PublishFailure::new(
                FailureKind::Disconnected,
                "the connection to the broker was lost",
            ));
        }
        let published = match checked {
            Ok(()) => self.publisher.publish(message).await,
            Err(reason) => Err(PublishFailure::new(FailureKind::Unavailable, reason)),
        };
        let mut state = self.state();
        let Ok(receipt) = &published else {
            // An operator may move the subject to another stream.
            state.stream_by_subject.remove(&subject);
            return published;
        };
        if state.stream_by_subject.len() >= MAX_SUBJECTS {
            state.stream_by_subject.clear();
        }
        state
            .stream_by_subject
            .insert(subject, Arc::clone(&receipt.stream));
        let stream = state.watch(Confirmed {
            id,
            stream: receipt.stream.to_string(),
            sequence: receipt.sequence,
        });
        stream.answer = Some(Answer {
            at: Instant::now(),
            connection,
            result: Ok(()),
        });
        published
    }

    async fn check_subject(&self, subject: &str) -> Result<(), String> {
        let known = self.state().stream_by_subject.get(subject).cloned();
        if let Some(stream) = known {
            return self.check(&stream).await;
        }
        let streams: Vec<_> = self.state().streams.keys().cloned().collect();
        let results = join_all(streams.iter().map(|stream| self.check(stream))).await;
        let Some(reason) = results.into_iter().find_map(Result::err) else {
            return Ok(());
        };
        // A stream that does not answer must not stop the subjects of other streams.
        match timeout(self.timeout, self.publisher.stream_of(subject)).await {
            Ok(Some(stream)) => self.check(&stream).await,
            _ => Err(reason),
        }
    }

    /// Returns the reason if the relay cannot rely on the stream now.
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
            Some(Stream {
                answer: Some(answer),
                ..
            }) if answer.connection == connection && answer.at.elapsed() < VALID_FOR => {
                return answer.result.clone();
            }
            Some(stream) => stream.last.clone(),
        };
        let lost = self.has_lost(&last).await;
        if lost == Ok(true) {
            // The engine ends, and drops this future. Until then, the lock keeps all other events from the stream.
            self.lost.cancel();
            return std::future::pending().await;
        }
        let result = lost.map(drop);
        if let Some(stream) = self.state().streams.get_mut(name) {
            stream.answer = Some(Answer {
                at: Instant::now(),
                connection,
                result: result.clone(),
            });
        }
        result
    }

    /// Asks the broker. The error is a text for operators.
    pub(super) async fn has_lost(&self, message: &Confirmed) -> Result<bool, String> {
        let cause = match timeout(self.timeout, self.publisher.has_lost(message)).await {
            Ok(Ok(lost)) => return Ok(lost),
            Ok(Err(error)) => Chain(&error).to_string(),
            Err(_) => "it does not answer; check that its servers run".to_owned(),
        };
        let stream = &message.stream;
        Err(format!(
            "`keep_confirmed` cannot check whether stream `{stream}` has lost events: {cause}"
        ))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
