//! Performs a backfill: reads the older messages of a subject that was added to an existing durable. The durable's
//! position is already beyond these messages, so the server will never deliver them.

use outbox_core::{
    broker::{BrokerError, StreamPosition, WireMessage},
    subject::matches,
};
use uuid::Uuid;

use super::{backfill_state::BackfillState, position::ack_floor, settings::filters, spec::Durable};
use crate::{
    api::{Api, ConsumerInfo, Part, RawStreamMessage, origin},
    namespace,
    text::chain,
    topology::Topology,
    wire,
};

/// The size in bytes at which a page ends. The page's last message may exceed it.
const PAGE_BYTES: usize = 4 * 1024 * 1024;

/// The reader of one subscription's backfill. The progress itself is stored in the durable's metadata.
#[derive(Debug, Default)]
pub(crate) struct BackfillReader {
    /// The page that the last call of `next_page` returned. The next call records that page as done in the durable's
    /// metadata.
    unconfirmed: Option<ReturnedPage>,
}

#[derive(Debug, Clone, Copy)]
struct ReturnedPage {
    backfill_id: Uuid,
    last_sequence: u64,
}

/// The messages that the pages of a backfill contain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PageContent {
    /// Only the older messages of the added subjects, which the durable will not deliver.
    AddedSubjects,
    /// Also the unsettled messages of the other subjects, so that an ordered consumer gets all in the stream's order.
    AllSubjects,
}

struct BackfillPage {
    messages: Vec<(WireMessage, StreamPosition)>,
    /// The last sequence that was read, even if that message was left out of `messages`.
    last_sequence: u64,
}

/// The next message that one filter matches.
struct FilterCursor<'a> {
    filter: &'a str,
    message: RawStreamMessage,
}

impl BackfillReader {
    /// Records the previous page as done, and returns the next page of older messages. An empty page ends the backfill.
    pub(crate) async fn next_page(
        &mut self,
        api: &Api,
        durable: &Durable,
        max: usize,
        content: PageContent,
    ) -> Result<Vec<(WireMessage, StreamPosition)>, BrokerError> {
        loop {
            let mut info = durable.info(api).await?;
            let recorded = BackfillState::read(&info.config);
            if !recorded.is_pending() {
                self.unconfirmed = None;
                return Ok(Vec::new());
            }
            let mut state = recorded.clone();
            if let Some(page) = self.unconfirmed.filter(|page| page.backfill_id == state.id) {
                state.after = state.after.max(page.last_sequence);
            }
            let until = match state.until {
                Some(until) => until,
                None => durable.passed(api, &info).await?,
            };
            state.until = Some(until);
            if state != recorded {
                state.write(&mut info.config);
                durable.update(api, &info.config).await?;
            }
            let page = durable
                .page(api, &info, &state, max.max(1), content)
                .await?;
            if !page.messages.is_empty() {
                self.unconfirmed = Some(ReturnedPage {
                    backfill_id: state.id,
                    last_sequence: page.last_sequence,
                });
                return Ok(page.messages);
            }
            // If another process has restarted the backfill meanwhile, the loop continues with the new one.
            let ended = durable.end_backfill(api, state.id).await?;
            if !BackfillState::read(&ended.config).is_pending() {
                self.unconfirmed = None;
                return Ok(Vec::new());
            }
        }
    }
}

impl Durable {
    /// Returns a sequence that is at or after the durable's position in the stream. The backfill reads up to this
    /// sequence, and the durable delivers the later messages itself.
    ///
    /// `delivered.stream_seq` alone can be too low. On server 2.10 that field also advances over messages that no
    /// filter matches. On server 2.15 it stays at the last delivery, although the server never returns to the messages
    /// that it has skipped since. On both servers, all `num_pending` messages lie after the real position. So the
    /// stream's last sequence minus `num_pending` is an upper bound.
    async fn passed(&self, api: &Api, info: &ConsumerInfo) -> Result<u64, BrokerError> {
        let stream = api
            .stream(&self.stream)
            .await
            .map_err(|error| self.api_error(&error, "find the end of the backfill of"))?;
        let passed = stream.state.last_seq.saturating_sub(info.num_pending);
        Ok(passed.max(info.delivered.stream_seq))
    }

    /// Ends a backfill that has not begun and has nothing to read, because the added subjects have no message before
    /// the durable's position. Returns the durable's current state.
    pub(crate) async fn skip_empty_backfill(
        &self,
        api: &Api,
        topology: Topology,
        info: ConsumerInfo,
    ) -> ConsumerInfo {
        let state = BackfillState::read(&info.config);
        if !state.is_pending() || state.until.is_some() || topology == Topology::Verify {
            return info;
        }
        let end_if_empty = async {
            let passed = self.passed(api, &info).await?;
            for filter in &state.filters {
                if self
                    .next_message(api, filter, state.start_of(filter), passed)
                    .await?
                    .is_some()
                {
                    return Ok(None);
                }
            }
            self.end_backfill(api, state.id).await.map(Some)
        };
        let ended = end_if_empty.await.unwrap_or_else(|error: BrokerError| {
            // The error can be ignored. The backfill stays pending, and its first page reports the error if it
            // persists.
            tracing::debug!("{}", chain(&error));
            None
        });
        ended.unwrap_or(info)
    }

    /// Removes the backfill from the metadata, unless another process has started it again.
    async fn end_backfill(&self, api: &Api, id: Uuid) -> Result<ConsumerInfo, BrokerError> {
        let mut info = self.info(api).await?;
        if BackfillState::read(&info.config).id != id {
            return Ok(info);
        }
        BackfillState::end(&mut info.config);
        self.update(api, &info.config).await
    }

    /// Reads the next page of the backfill, in the order of the stream.
    async fn page(
        &self,
        api: &Api,
        info: &ConsumerInfo,
        state: &BackfillState,
        max: usize,
        content: PageContent,
    ) -> Result<BackfillPage, BrokerError> {
        let until = state.until.unwrap_or_default();
        let mut other_filters = Vec::new();
        if content == PageContent::AllSubjects {
            other_filters = filters(&info.config);
            other_filters.retain(|filter| !state.filters.contains(filter));
        }
        // The filters that the durable already had are read only after the ack floor, because all their earlier
        // messages are acknowledged.
        let others_after = state.after.max(ack_floor(info));
        let added = state
            .filters
            .iter()
            .map(|filter| (filter, state.after.max(state.start_of(filter))));
        let others = other_filters.iter().map(|filter| (filter, others_after));
        let starts: Vec<_> = added.chain(others).collect();

        // The API reads with one filter at a time, so the filters' messages are merged by their sequence.
        let mut cursors = Vec::new();
        for (filter, after) in starts {
            let next = self.next_message(api, filter, after, until).await?;
            cursors.extend(next.map(|message| FilterCursor { filter, message }));
        }
        let mut page = BackfillPage {
            messages: Vec::new(),
            last_sequence: state.after,
        };
        let mut bytes = 0;
        loop {
            cursors.sort_unstable_by_key(|cursor| std::cmp::Reverse(cursor.message.sequence));
            let Some(FilterCursor {
                filter,
                message: stored,
            }) = cursors.pop()
            else {
                break;
            };
            // Two filters can match one message, which must be returned only once.
            if stored.sequence > page.last_sequence {
                page.last_sequence = stored.sequence;
                bytes += stored.raw_headers.len() + stored.payload.len();
                page.messages
                    .extend(self.page_entry(stored, info, state, content));
            }
            if page.messages.len() >= max || (bytes >= PAGE_BYTES && !page.messages.is_empty()) {
                break;
            }
            let next = self
                .next_message(api, filter, page.last_sequence, until)
                .await?;
            cursors.extend(next.map(|message| FilterCursor { filter, message }));
        }
        Ok(page)
    }

    /// Converts a message for a page. Returns `None` if the durable delivers or has delivered the message itself, if
    /// the message belongs to another namespace, or if it is a marker that the server has stored in place of a deleted
    /// message.
    fn page_entry(
        &self,
        stored: RawStreamMessage,
        info: &ConsumerInfo,
        state: &BackfillState,
        content: PageContent,
    ) -> Option<(WireMessage, StreamPosition)> {
        let origin = origin(self.stream.clone(), stored.sequence, stored.stored_at);
        let is_needed_for_order =
            content == PageContent::AllSubjects && stored.sequence > ack_floor(info);
        let is_delivered = !is_needed_for_order
            && state
                .delivered
                .iter()
                .any(|old| matches(old, &stored.subject));
        let is_foreign = namespace::is_matched_by_accident(&self.filters, &stored.subject)
            && stored.headers().get(namespace::HEADER).is_some();
        let has_moved = state.was_settled_elsewhere(&stored.subject, stored.sequence);
        let message = wire::from_stored(stored, &self.scope.namespace);
        if is_delivered || is_foreign || has_moved || message.headers.get(wire::MARKER).is_some() {
            return None;
        }
        Some((message, origin))
    }

    async fn next_message(
        &self,
        api: &Api,
        filter: &str,
        after: u64,
        until: u64,
    ) -> Result<Option<RawStreamMessage>, BrokerError> {
        if after >= until {
            return Ok(None);
        }
        let next = api
            .next_message(&self.stream, filter, after + 1, Part::Whole)
            .await
            .map_err(|error| self.api_error(&error, "read older messages for"))?;
        Ok(next.filter(|stored| stored.sequence <= until))
    }
}
