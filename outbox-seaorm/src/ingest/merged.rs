//! The source of an ordered consumer that reads several streams. It merges their messages by the time of storing.
//!
//! The relay publishes an event of a key after the one before is stored, so this time gives the order of a key. A message is returned
//! only when each other stream has a later message, or was found empty after the message had been received.

use std::{collections::VecDeque, time::Duration};

use async_trait::async_trait;
use futures_util::future::{join_all, select_all};
use outbox_core::broker::{BrokerError, StreamPosition, Subscription, WireMessage};
use tokio::time::{Instant, sleep, timeout};

use super::{
    in_order::InOrder,
    source::{Received, Source},
};

/// The other streams wait so long for a stream that does not answer. That covers the election of a leader.
const PATIENCE: Duration = Duration::from_secs(8);
/// After that, the stream is asked so often, and has so long for its answer.
const ASK_AGAIN: (Duration, Duration) = (Duration::from_secs(3), Duration::from_millis(250));
const PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Merged<S: Subscription> {
    consumer: String,
    streams: Vec<Stream<S>>,
}

struct Stream<S: Subscription> {
    source: InOrder<S>,
    /// What is left of the source's last result.
    page: VecDeque<(WireMessage, StreamPosition)>,
    /// Since when it has not answered, although another stream has.
    silent_since: Option<Instant>,
    /// When it was last asked, if the other streams no longer wait for it.
    left_out: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    HasPage,
    Empty,
    /// It has messages that cannot be returned yet.
    Waiting,
    Stalled,
    Silent,
    LeftOut,
}

impl<S: Subscription> Stream<S> {
    fn take(&mut self, received: Received) -> State {
        match received {
            Received::Messages { messages, .. } if !messages.is_empty() => {
                (self.page, self.silent_since, self.left_out) = (messages.into(), None, None);
                State::HasPage
            }
            Received::Stalled => State::Stalled,
            Received::Messages { .. } | Received::Ended => State::Waiting,
        }
    }

    /// Receives a page, unless the stream has one or is empty.
    async fn fill(&mut self, max: usize) -> Result<State, BrokerError> {
        let backlog = match self.left_out {
            _ if !self.page.is_empty() => return Ok(State::HasPage),
            Some(at) if at.elapsed() < ASK_AGAIN.0 => return Ok(State::LeftOut),
            Some(_) => {
                self.left_out = Some(Instant::now());
                match timeout(ASK_AGAIN.1, self.source.ask_broker()).await {
                    Ok(Some(backlog)) => backlog,
                    _ => return Ok(State::LeftOut),
                }
            }
            None => match self.source.ask_broker().await {
                Some(backlog) => backlog,
                None => return Ok(State::Silent),
            },
        };
        (self.silent_since, self.left_out) = (None, None);
        if backlog.pending + backlog.ack_pending == 0 && !backlog.needs_backfill {
            return Ok(State::Empty);
        }
        let received = self.source.receive(max).await?;
        Ok(self.take(received))
    }
}

impl<S: Subscription> Merged<S> {
    pub(super) fn new(consumer: &str, sources: Vec<InOrder<S>>) -> Self {
        let stream = |source| Stream {
            source,
            page: VecDeque::new(),
            silent_since: None,
            left_out: None,
        };
        Self {
            consumer: consumer.to_owned(),
            streams: sources.into_iter().map(stream).collect(),
        }
    }

    fn has_page(&self) -> bool {
        self.streams.iter().any(|stream| !stream.page.is_empty())
    }

    /// Waits until a stream has a page, or for some seconds.
    async fn first_page(&mut self, max: usize) -> Result<(), BrokerError> {
        let receiving: Vec<_> = self
            .streams
            .iter_mut()
            .map(|it| it.source.receive(max))
            .collect();
        if receiving.is_empty() {
            return Ok(());
        }
        let (received, place, others) = select_all(receiving).await;
        drop(others);
        if let Some(stream) = self.streams.get_mut(place) {
            stream.take(received?);
        }
        Ok(())
    }

    /// Stops waiting for streams that have been silent for long. An outage of the whole broker does not count.
    async fn leave_out_silent(&mut self, states: &[State]) {
        let mut others_answer = false;
        if let Some(other) = self.streams.iter_mut().find(|it| !it.page.is_empty()) {
            others_answer = other.source.ask_broker().await.is_some();
        }
        let streams = self.streams.iter_mut().zip(states);
        for (stream, _) in streams.filter(|(_, state)| **state == State::Silent) {
            let since = stream.silent_since.unwrap_or_else(Instant::now);
            stream.silent_since = others_answer.then_some(since);
            if others_answer && since.elapsed() > PATIENCE {
                tracing::warn!(
                    consumer = self.consumer,
                    "a stream of the ordered consumer does not answer; the messages of its other streams go first"
                );
                stream.left_out = Some(Instant::now());
            }
        }
    }

    /// The earliest messages, up to the end of a page. The next message of that stream can be earlier than all others.
    fn merge(&mut self, max: usize) -> Vec<(WireMessage, StreamPosition)> {
        let mut merged = Vec::new();
        while merged.len() < max {
            let pages = self.streams.iter_mut().map(|stream| &mut stream.page);
            let heads = pages.filter_map(|page| Some((page.front()?.1.stored_at, page)));
            let Some((_, page)) = heads.min_by_key(|(stored_at, _)| *stored_at) else {
                break;
            };
            merged.extend(page.pop_front());
            if page.is_empty() {
                break;
            }
        }
        merged
    }
}

#[async_trait]
impl<S: Subscription> Source for Merged<S> {
    async fn receive(&mut self, max: usize) -> Result<Received, BrokerError> {
        if !self.has_page() {
            self.first_page(max).await?;
        }
        let had_page = self.has_page();
        let filling: Vec<_> = self.streams.iter_mut().map(|it| it.fill(max)).collect();
        let states = join_all(filling).await.into_iter();
        let states = states.collect::<Result<Vec<_>, _>>()?;
        let is_silent = states.contains(&State::Silent);
        if is_silent {
            self.leave_out_silent(&states).await;
            sleep(PAUSE).await;
        }
        let is_cut_off = is_silent && self.streams.iter().all(|it| it.source.is_unreachable());
        if is_cut_off || states.contains(&State::Stalled) {
            return Ok(Received::Stalled);
        }
        let is_known = had_page && !is_silent && !states.contains(&State::Waiting);
        Ok(Received::Messages {
            messages: if is_known {
                self.merge(max)
            } else {
                Vec::new()
            },
            caught_up: states.iter().all(|state| *state == State::Empty),
        })
    }

    /// A source acknowledges its page as a whole.
    async fn ack(&mut self) {
        let done = self.streams.iter_mut().filter(|it| it.page.is_empty());
        let acknowledging: Vec<_> = done.map(|it| it.source.ack()).collect();
        join_all(acknowledging).await;
    }

    async fn close(&mut self) {
        let mut closing = Vec::new();
        for stream in &mut self.streams {
            stream.page.clear();
            (stream.silent_since, stream.left_out) = (None, None);
            closing.push(stream.source.close());
        }
        join_all(closing).await;
    }
}
