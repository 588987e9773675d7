//! The source of an ordered consumer that reads several streams. It merges their messages by the time of storing.
//!
//! The relay publishes an event of a key after the one before is stored, so this time gives the order of a key. A message is returned
//! only when each other stream has a later message, or was found empty after the message had been received. So all streams
//! wait for one that does not answer.

use std::collections::VecDeque;

use async_trait::async_trait;
use futures_util::future::{join_all, select_all};
use outbox_core::broker::{BrokerError, StreamPosition, WireMessage};

use super::{
    in_order::InOrder,
    input::{Input, Received},
};

pub(super) struct Merged {
    streams: Vec<Stream>,
}

struct Stream {
    source: InOrder,
    /// The rest of the source's last result.
    page: VecDeque<(WireMessage, StreamPosition)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    HasPage,
    Empty,
    /// It has messages that cannot be returned yet, or does not answer.
    Waiting,
    Stalled,
}

impl Stream {
    fn take(&mut self, received: Received) -> State {
        match received {
            Received::Messages { messages, .. } if !messages.is_empty() => {
                self.page = messages.into();
                State::HasPage
            }
            Received::Stalled => State::Stalled,
            Received::Messages { .. } | Received::Ended => State::Waiting,
        }
    }

    /// Receives a page, unless the stream has one or is empty.
    async fn fill(&mut self, max: usize) -> Result<State, BrokerError> {
        if !self.page.is_empty() {
            return Ok(State::HasPage);
        }
        // Without an answer, `receive` finds out whether the stream is gone or unavailable.
        let backlog = self.source.ask_broker().await;
        if backlog.is_some_and(|it| it.pending + it.ack_pending == 0 && !it.needs_backfill) {
            return Ok(State::Empty);
        }
        let received = self.source.receive(max).await?;
        Ok(self.take(received))
    }
}

impl Merged {
    pub(super) fn new(sources: Vec<InOrder>) -> Self {
        let stream = |source| Stream {
            source,
            page: VecDeque::new(),
        };
        Self {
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
impl Input for Merged {
    async fn receive(&mut self, max: usize) -> Result<Received, BrokerError> {
        if !self.has_page() {
            self.first_page(max).await?;
        }
        let had_page = self.has_page();
        let filling: Vec<_> = self.streams.iter_mut().map(|it| it.fill(max)).collect();
        let states = join_all(filling).await.into_iter();
        let states = states.collect::<Result<Vec<_>, _>>()?;
        if states.contains(&State::Stalled) {
            return Ok(Received::Stalled);
        }
        let is_known = had_page && !states.contains(&State::Waiting);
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
            closing.push(stream.source.close());
        }
        join_all(closing).await;
    }
}
