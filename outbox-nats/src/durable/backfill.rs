//! Reads the messages that a durable passed before it had their filter.

use outbox_core::{
    broker::{BrokerError, StreamPosition, WireMessage},
    subject::matches,
};
use uuid::Uuid;

use super::{backfill_state::BackfillState, position::ack_floor, settings::filters, spec::Durable};
use crate::{
    api::{Api, ConsumerInfo, RawStreamMessage, origin},
    namespace,
    text::chain,
    topology::Topology,
    wire,
};

/// A page ends with the message that brings it to this size.
const PAGE_BYTES: usize = 4 * 1024 * 1024;

/// The backfill of one subscription.
#[derive(Debug, Default)]
pub(crate) struct BackfillReader {
    /// The page that the next call confirms: the id of its backfill, and its last sequence.
    unconfirmed: Option<(Uuid, u64)>,
}

impl BackfillReader {
    /// Confirms the previous page, and returns the next one. An empty page ends the backfill.
    pub(crate) async fn next_page(
        &mut self,
        api: &Api,
        durable: &Durable,
        max: usize,
        in_order: bool,
    ) -> Result<Vec<(WireMessage, StreamPosition)>, BrokerError> {
        loop {
            let mut info = durable.info(api).await?;
            let recorded = BackfillState::read(&info.config);
            if !recorded.is_pending() {
                self.unconfirmed = None;
                return Ok(Vec::new());
            }
            let mut state = recorded.clone();
            if let Some((_, last)) = self.unconfirmed.filter(|(id, _)| *id == state.id) {
                state.after = state.after.max(last);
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
            let (page, last) = durable
                .page(api, &info, &state, max.max(1), in_order)
                .await?;
            if !page.is_empty() {
                self.unconfirmed = Some((state.id, last));
                return Ok(page);
            }
            if !BackfillState::read(&durable.end_backfill(api, state.id).await?.config).is_pending()
            {
                self.unconfirmed = None;
                return Ok(Vec::new());
            }
        }
    }
}

impl Durable {
    /// A sequence after which the durable has passed no message.
    ///
    /// `delivered.stream_seq` is not enough. Server 2.10 includes skipped messages in it, but server 2.15 reports the last
    /// delivery, and still does not go back to messages that it has skipped since. On both, all pending messages lie
    /// between the durable's real position and the end of the stream.
    async fn passed(&self, api: &Api, info: &ConsumerInfo) -> Result<u64, BrokerError> {
        let stream = api.stream(&self.stream).await;
        let stream =
            stream.map_err(|error| self.refused(&error, "find the end of the backfill of"))?;
        let passed = stream.state.last_seq.saturating_sub(info.num_pending);
        Ok(passed.max(info.delivered.stream_seq))
    }

    /// Ends a backfill that has not begun, if the durable has passed no message of its filters.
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
        let ended = async {
            let passed = self.passed(api, &info).await?;
            for filter in &state.filters {
                if self.next_message(api, filter, 0, passed).await?.is_some() {
                    return Ok(None);
                }
            }
            self.end_backfill(api, state.id).await.map(Some)
        };
        let ended = ended.await.unwrap_or_else(|error: BrokerError| {
            // The backfill stays pending, and its first page reports a lasting error.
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
        BackfillState::default().write(&mut info.config);
        self.update(api, &info.config).await
    }

    /// The next messages in the order of the stream, and the sequence of the last one.
    async fn page(
        &self,
        api: &Api,
        info: &ConsumerInfo,
        state: &BackfillState,
        max: usize,
        in_order: bool,
    ) -> Result<(Vec<(WireMessage, StreamPosition)>, u64), BrokerError> {
        let until = state.until.unwrap_or_default();
        let mut cursors: Vec<_> = state
            .filters
            .iter()
            .map(|filter| (filter.clone(), state.after))
            .collect();
        if in_order {
            let others = filters(&info.config)
                .into_iter()
                .filter(|filter| !state.filters.contains(filter));
            cursors.extend(others.map(|filter| (filter, state.after.max(ack_floor(info)))));
        }
        // The next message of each filter.
        let mut heads = Vec::new();
        for (filter, after) in &cursors {
            let head = self.next_message(api, filter, *after, until).await?;
            heads.extend(head.map(|stored| (filter, stored)));
        }
        let (mut page, mut last, mut bytes) = (Vec::new(), state.after, 0);
        loop {
            heads.sort_unstable_by_key(|(_, stored)| std::cmp::Reverse(stored.sequence));
            let Some((filter, stored)) = heads.pop() else {
                break;
            };
            // Two filters can match one message.
            if stored.sequence > last {
                last = stored.sequence;
                bytes += stored.raw_headers.len() + stored.payload.len();
                let origin = origin(self.stream.clone(), last, stored.stored_at);
                let is_known = (!in_order || last <= ack_floor(info))
                    && state
                        .delivered
                        .iter()
                        .any(|old| matches(old, &stored.subject));
                let is_foreign = self.matches_any_namespace(&stored.subject)
                    && stored.headers().get(namespace::HEADER).is_some();
                let message = wire::from_stored(stored, &self.scope.namespace);
                if !is_known && !is_foreign && message.headers.get(wire::MARKER).is_none() {
                    page.push((message, origin));
                }
            }
            if page.len() >= max || (bytes >= PAGE_BYTES && !page.is_empty()) {
                break;
            }
            let head = self.next_message(api, filter, last, until).await?;
            heads.extend(head.map(|stored| (filter, stored)));
        }
        Ok((page, last))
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
        let next = api.next_message(&self.stream, filter, after + 1).await;
        let next = next.map_err(|error| self.refused(&error, "read older messages for"))?;
        Ok(next.filter(|stored| stored.sequence <= until))
    }
}
