//! The input of an ordered consumer that reads several streams. It merges their messages by the time of storing.
//!
//! The relay publishes an event of a key only after the previous one is stored, so that time gives the order of a key.
//! A message is returned only when no other stream can have an earlier one: each other stream has delivered a later
//! message, or was found empty after this message had been received. So one stream that does not answer holds up all
//! streams.

use std::collections::VecDeque;

use async_trait::async_trait;
use futures_util::future::{join_all, select_all};
use outbox_core::broker::{BrokerError, StreamPosition, WireMessage};

use super::{
    in_order::{InOrder, is_drained},
    input::{Input, Received, ReceivedPage},
};

pub(super) struct Merged {
    streams: Vec<MergedStream>,
}

struct MergedStream {
    input: InOrder,
    /// The messages of the input's last page that are not merged yet.
    page: VecDeque<(WireMessage, StreamPosition)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum StreamStatus {
    HasPage,
    Empty,
    /// The stream has messages that cannot be returned yet, or does not answer.
    Waiting,
    Stalled,
}

impl MergedStream {
    fn accept(&mut self, received: Received) -> StreamStatus {
        match received {
            Received::Page(ReceivedPage { messages, .. }) if !messages.is_empty() => {
                self.page = messages.into();
                StreamStatus::HasPage
            }
            Received::Stalled => StreamStatus::Stalled,
            Received::Page(_) | Received::LostCommits(_) | Received::Ended => StreamStatus::Waiting,
        }
    }

    /// Receives the stream's next page, unless `page` still has messages or the broker has none.
    async fn fill(&mut self, max: usize) -> Result<StreamStatus, BrokerError> {
        if !self.page.is_empty() {
            return Ok(StreamStatus::HasPage);
        }
        // If the probe gets no answer, `receive` finds out whether the stream is deleted or unavailable.
        let backlog = self.input.probe_backlog().await;
        if backlog.as_ref().is_some_and(is_drained) {
            return Ok(StreamStatus::Empty);
        }
        let received = self.input.receive(max).await?;
        Ok(self.accept(received))
    }
}

impl Merged {
    pub(super) fn new(inputs: Vec<InOrder>) -> Self {
        let stream = |input| MergedStream {
            input,
            page: VecDeque::new(),
        };
        Self {
            streams: inputs.into_iter().map(stream).collect(),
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
            .map(|stream| stream.input.receive(max))
            .collect();
        if receiving.is_empty() {
            return Ok(());
        }
        let (received, index, others) = select_all(receiving).await;
        drop(others);
        if let Some(stream) = self.streams.get_mut(index) {
            stream.accept(received?);
        }
        Ok(())
    }

    /// Removes up to `max` messages from the pages, the earliest first.
    ///
    /// Merging stops when a page runs out, because the next message of that stream can be earlier than all others.
    fn merge(&mut self, max: usize) -> Vec<(WireMessage, StreamPosition)> {
        let mut merged = Vec::new();
        while merged.len() < max {
            let pages = self.streams.iter_mut().map(|stream| &mut stream.page);
            let fronts = pages.filter_map(|page| {
                let (_, origin) = page.front()?;
                Some((origin.stored_at, page))
            });
            let Some((_, page)) = fronts.min_by_key(|(stored_at, _)| *stored_at) else {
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
        let filling: Vec<_> = self
            .streams
            .iter_mut()
            .map(|stream| stream.fill(max))
            .collect();
        let statuses: Vec<_> = join_all(filling)
            .await
            .into_iter()
            .collect::<Result<_, _>>()?;
        if statuses.contains(&StreamStatus::Stalled) {
            return Ok(Received::Stalled);
        }
        // A stream that `fill` found empty can get a message right afterwards. That message can be earlier than a page
        // that another `fill` has just received. So merging needs a page from before the calls of `fill`.
        let is_order_known = had_page && !statuses.contains(&StreamStatus::Waiting);
        Ok(Received::Page(ReceivedPage {
            messages: if is_order_known {
                self.merge(max)
            } else {
                Vec::new()
            },
            caught_up: statuses.iter().all(|status| *status == StreamStatus::Empty),
        }))
    }

    fn reads_again(&self) -> bool {
        self.streams.iter().any(|stream| stream.input.reads_again())
    }

    /// Acknowledges only the pages that are merged completely, because an input acknowledges its page as a whole.
    async fn ack(&mut self) {
        let done = self
            .streams
            .iter_mut()
            .filter(|stream| stream.page.is_empty());
        let acknowledging: Vec<_> = done.map(|stream| stream.input.ack()).collect();
        join_all(acknowledging).await;
    }

    async fn close(&mut self) {
        let mut closing = Vec::new();
        for stream in &mut self.streams {
            stream.page.clear();
            closing.push(stream.input.close());
        }
        join_all(closing).await;
    }
}
