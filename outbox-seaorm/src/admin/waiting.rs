//! Reads the backlog of consumers: the messages that are published, and are neither handled nor dead.

use std::collections::{HashMap, HashSet};

use futures_util::{StreamExt, TryStreamExt, stream};
use outbox_core::{
    broker::{FoundMessage, MessageQuery, SearchResult, StreamPosition},
    foreign,
};
use uuid::Uuid;

use super::{
    error::AdminError,
    handle::Admin,
    matcher::Matcher,
    pending::PendingMessage,
    selection::{MessageFilter, MessageRef},
    sql::{self, queued::QueuedMessage, settled::Settlements},
};
use crate::{queue::prefilter, state::stored::StoredMessage};

/// The most messages that a listing reads per queue or durable. JetStream needs one request per message.
const MAX_READ: usize = 10_000;
const CONCURRENT_READS: usize = 32;
/// The most ids that are searched one by one. Each search takes some dozen requests.
const MAX_LOCATED: usize = 100;

/// The place from which a message of a consumer's backlog can be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum BacklogPlace {
    /// The message has this number in the consumer's queue in the database.
    Queue(i64),
    /// The message is in a stream of the broker, and has this size in bytes.
    Stream { origin: StreamPosition, size: u64 },
}

impl Admin {
    /// Finds up to `most` waiting messages that match `filter`, the oldest first.
    pub(super) async fn find_waiting(
        &self,
        filter: &MessageFilter,
        most: usize,
    ) -> Result<SearchResult<PendingMessage>, AdminError> {
        if let Some(name) = &filter.consumer {
            self.check_consumer(name).await?;
        }
        let matcher = self.matcher(filter).await?;
        let limit = if filter.is_narrow() {
            MAX_READ
        } else {
            most.min(MAX_READ)
        };
        let (mut messages, mut gaps) = self.unfinished_in_backlog(&matcher, limit).await?;
        // The oldest messages can all be cancelled ones, which their consumer has yet to drop.
        if limit < MAX_READ && messages.len() < most && !gaps.is_empty() {
            (messages, gaps) = self.unfinished_in_backlog(&matcher, MAX_READ).await?;
        }
        messages.sort_by_key(|message| message.since);
        messages.truncate(most);
        let mut result = SearchResult::default();
        // A full list already shows that more messages can wait.
        if messages.len() < most {
            result.gaps = gaps;
        }
        result.messages = messages;
        Ok(result)
    }

    /// Returns the unfinished matches among the oldest `limit` messages of each backlog, and the gaps of that search.
    async fn unfinished_in_backlog(
        &self,
        matcher: &Matcher<'_>,
        limit: usize,
    ) -> Result<(Vec<PendingMessage>, Vec<String>), AdminError> {
        let mut messages = Vec::new();
        let mut seen = HashSet::new();
        let visit = |message: PendingMessage, _| {
            if message.matches(matcher) && seen.insert((message.id.clone(), message.attempt_id)) {
                messages.push(message);
            }
        };
        let consumer = matcher.filter.consumer.as_deref();
        let gaps = self.visit_backlog(consumer, limit, visit).await?;

        let ids = Vec::from_iter(messages.iter().map(|message| message.message_id));
        let settlements = Settlements::read(self.store(), ids).await?;
        messages.retain(|message| {
            let consumer = message.consumer.as_deref().unwrap_or_default();
            settlements
                .state(message.message_id, consumer, message.subject.as_deref())
                .is_none()
        });
        Ok((messages, gaps))
    }

    /// Calls `visit` with the oldest `limit` messages that the broker or a queue has for one consumer, or for each. Returns
    /// the gaps of that search.
    ///
    /// A message can occur twice, and its consumer can have finished it.
    pub(super) async fn visit_backlog(
        &self,
        consumer: Option<&str>,
        limit: usize,
        visit: impl FnMut(PendingMessage, BacklogPlace) + Send,
    ) -> Result<Vec<String>, AdminError> {
        self.visit_backlog_with(consumer, limit, None, visit).await
    }

    /// Finds a few messages in the broker's streams by their ids, once per consumer that may still get them. Returns `None` if
    /// the backlog has to be read instead.
    async fn locate_in_streams(
        &self,
        ids: &[Uuid],
    ) -> Result<Option<Vec<FoundMessage>>, AdminError> {
        let Some(direct) = self.direct().await? else {
            return Ok(None);
        };
        let mut located = Vec::new();
        for id in ids {
            let query = MessageQuery::Id(*id);
            if query.created_at().is_none() {
                return Ok(None);
            }
            let found = direct.find(&query).await?.messages;
            // An earlier message can have had the id.
            if found.iter().all(|found| found.waits_for.is_empty()) {
                return Ok(None);
            }
            for found in &found {
                let for_one = |consumer: &String| FoundMessage {
                    waits_for: vec![consumer.clone()],
                    ..found.clone()
                };
                located.extend(found.waits_for.iter().map(for_one));
            }
        }
        Ok(Some(located))
    }

    /// Works like [`visit_backlog`](Self::visit_backlog). With `ids`, it can leave out the messages with other ids.
    pub(super) async fn visit_backlog_with(
        &self,
        consumer: Option<&str>,
        limit: usize,
        ids: Option<Vec<Uuid>>,
        mut visit: impl FnMut(PendingMessage, BacklogPlace) + Send,
    ) -> Result<Vec<String>, AdminError> {
        self.check_broker().await?;
        let ids = ids.filter(|ids| (1..=MAX_LOCATED).contains(&ids.len()));
        let located = match &ids {
            Some(ids) => self.locate_in_streams(ids).await?,
            None => None,
        };
        let mut visit_found = |mut found: FoundMessage, place| {
            if let Some(consumer) = found.waits_for.pop() {
                visit(PendingMessage::of_waiting(&consumer, found), place);
            }
        };
        // The broker comes first, so that a message that moves into a queue meanwhile is not missed.
        let mut gaps = Vec::new();
        if let Some(direct) = self.direct().await? {
            let mut in_stream = |found: FoundMessage| {
                let place = BacklogPlace::Stream {
                    origin: found.origin.clone(),
                    size: found.size as u64,
                };
                visit_found(found, place);
            };
            match located {
                Some(located) => located.into_iter().for_each(in_stream),
                None => {
                    gaps = direct
                        .visit_waiting(consumer, limit, &mut in_stream)
                        .await?
                }
            }
        }
        let in_queue =
            |QueuedMessage { seq, message }| visit_found(message, BacklogPlace::Queue(seq));
        let wanted = ids.map_or_else(prefilter::all, |ids| prefilter::with_ids(&ids));
        gaps.extend(sql::queued::visit(self.store(), consumer, limit, &wanted, in_queue).await?);
        gaps.extend(self.source_gap().await?);
        Ok(gaps)
    }

    /// Adds their subjects and headers to retrying and running messages, from the backlog. Returns the gaps of that search,
    /// if a message was not found.
    pub(super) async fn add_heads(
        &self,
        messages: &mut Vec<PendingMessage>,
        consumer: Option<&str>,
    ) -> Result<Vec<String>, AdminError> {
        let incomplete = messages.iter().filter(|message| message.head.is_none());
        let mut heads: HashMap<MessageRef, _> = incomplete
            .map(|message| (message.id.clone(), None))
            .collect();
        if heads.is_empty() {
            return Ok(Vec::new());
        }
        let visit = |waiting: PendingMessage, _| {
            if let Some(head) = heads.get_mut(&waiting.id) {
                *head = waiting.head;
            }
        };
        self.visit_backlog(consumer, MAX_READ, visit).await?;
        let complete = |message: PendingMessage| match heads.get(&message.id) {
            Some(Some(head)) => message.with_head(*head.clone()),
            _ => message,
        };
        *messages = std::mem::take(messages).into_iter().map(complete).collect();
        let unknown = heads.values().filter(|head| head.is_none()).count();
        let gap = (unknown > 0).then(|| {
            format!("the subject and the tenant of {unknown} of the messages are unknown")
        });
        Ok(Vec::from_iter(gap))
    }

    /// Reads the messages at `places` in the backlog of `consumer`, with their payloads. The result has `None` for a
    /// message that is no longer there.
    pub(super) async fn load_waiting(
        &self,
        consumer: &str,
        places: Vec<BacklogPlace>,
    ) -> Result<Vec<Option<StoredMessage>>, AdminError> {
        let seqs = Vec::from_iter(places.iter().filter_map(|place| match place {
            BacklogPlace::Queue(seq) => Some(*seq),
            BacklogPlace::Stream { .. } => None,
        }));
        let queued = &sql::queued::load(self.store(), consumer, &seqs).await?;
        let direct = &self.direct().await?;
        let load = move |place| async move {
            Ok(match (place, direct) {
                (BacklogPlace::Queue(seq), _) => queued.get(&seq).cloned().map(|mut stored| {
                    foreign::normalize(&mut stored.message, &stored.origin);
                    stored
                }),
                (BacklogPlace::Stream { origin, .. }, Some(direct)) => {
                    let message = direct.read(&origin).await?;
                    message.map(|message| StoredMessage {
                        message,
                        origin,
                        replay: None,
                    })
                }
                (BacklogPlace::Stream { .. }, None) => None,
            })
        };
        stream::iter(places)
            .map(load)
            .buffered(CONCURRENT_READS)
            .try_collect()
            .await
    }
}
