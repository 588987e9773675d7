//! Reads the backlog of consumers: the messages that are published, and are neither handled nor dead.

use std::collections::{BTreeMap, HashMap, HashSet};

use futures_util::{StreamExt, TryStreamExt, stream};
use outbox_core::{
    broker::{FoundMessage, MessageQuery, SearchResult, StreamPosition},
    foreign,
    store::{ConsumerDescription, OutboxRow},
};
use uuid::Uuid;

use super::{
    error::AdminError,
    handle::Admin,
    pending::PendingMessage,
    selection::{MessageFilter, MessageRef},
    sql::{self, queued::QueuedMessage, unpublished::Publishers},
};
use crate::{dead_letter::read, job::MessageState, queue::prefilter, state::stored::StoredMessage};

/// The numbers of messages that a search reads per queue or durable, until it has found enough. JetStream needs one request
/// per message.
pub(super) const DEPTHS: [usize; 3] = [10_000, 100_000, MAX_READ];
/// The most messages that a listing or a plan reads per queue or durable, and from the outbox.
pub(super) const MAX_READ: usize = 1_000_000;
/// The number of a backlog's oldest messages that usually includes those in flight.
pub(super) const IN_FLIGHT: usize = 200;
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
        // Without a filter, only messages in other states can be in the way.
        let depths = match filter.is_narrow() {
            true => DEPTHS.to_vec(),
            false => vec![
                most.saturating_add(IN_FLIGHT),
                most.saturating_add(DEPTHS[0]),
            ],
        };
        let receivers = Receivers::read(self).await?;
        let mut result = SearchResult::default();
        for depth in depths {
            let mut candidates = Vec::new();
            let mut seen = HashSet::new();
            let mut add = |message: PendingMessage| {
                let is_wanted = message.state == MessageState::Waiting && message.matches(&matcher);
                if is_wanted && seen.insert(message.id.clone()) {
                    candidates.push(message);
                }
            };
            result.gaps = self.visit_unpublished(&receivers, depth, &mut add).await?;
            result
                .gaps
                .extend(self.visit_replays(depth, &mut add).await?);
            let consumer = filter.consumer.as_deref();
            result.gaps.extend(
                self.visit_backlog(consumer, depth, |message, _| add(message))
                    .await?,
            );

            candidates.sort_by_key(|message| message.since);
            result.messages = self
                .keep_in_state(candidates, MessageState::Waiting, filter, most)
                .await?;
            // A full list already shows that more messages can wait.
            if result.messages.len() == most {
                result.gaps.clear();
            }
            // No depth reaches the messages in RabbitMQ and Kafka.
            if result.gaps.len() <= usize::from(self.source_gap().await?.is_some()) {
                break;
            }
        }
        Ok(result)
    }

    /// Calls `visit` with the oldest `limit` events of the outbox, once per consumer that will receive them. Returns the gaps of
    /// that search.
    pub(super) async fn visit_unpublished(
        &self,
        receivers: &Receivers,
        limit: usize,
        mut visit: impl FnMut(PendingMessage) + Send,
    ) -> Result<Vec<String>, AdminError> {
        // Without known consumers, nothing says which events of other services concern this one.
        let publishers = if receivers.is_new_service {
            Publishers::OwnService
        } else {
            Publishers::All
        };
        let mut after = i64::MIN;
        let mut count = 0;
        while count < limit {
            let page =
                sql::unpublished::page(self.store(), self.bus.target(), publishers, after).await?;
            let Some(last) = page.last() else {
                return Ok(Vec::new());
            };
            after = last.seq;
            count += page.len();
            for row in &page {
                let copies = receivers.copies(row, MessageState::Waiting);
                copies.into_iter().for_each(&mut visit);
            }
        }
        Ok(vec![format!(
            "only the oldest {count} events in the outbox were searched"
        )])
    }

    /// Calls `visit` with the first `limit` dead letters that wait for their replay, or are being replayed. Returns the gaps of
    /// that search.
    pub(super) async fn visit_replays(
        &self,
        limit: usize,
        mut visit: impl FnMut(PendingMessage) + Send,
    ) -> Result<Vec<String>, AdminError> {
        let mut after = 0;
        let mut count = 0;
        while count < limit {
            let page = read::list_replaying(self.store(), after).await?;
            let Some((last, _)) = page.last() else {
                return Ok(Vec::new());
            };
            after = *last;
            count += page.len();
            for (_, letter) in page {
                let id_in_consumer = letter.message.id;
                if let Some(mut found) = FoundMessage::new(letter.message, letter.origin) {
                    found.id = id_in_consumer.unwrap_or(found.id);
                    visit(PendingMessage::of_waiting(&letter.consumer, found));
                }
            }
        }
        Ok(vec![format!(
            "only the first {count} replays were searched"
        )])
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
        // The broker comes first, so that a message that moves into a queue meanwhile is not missed.
        let mut gaps = Vec::new();
        if let Some(direct) = self.direct().await? {
            let mut in_stream = |mut found: FoundMessage| {
                let place = BacklogPlace::Stream {
                    origin: found.origin.clone(),
                    size: found.size as u64,
                };
                if let Some(consumer) = found.waits_for.pop() {
                    visit(PendingMessage::of_waiting(&consumer, found), place);
                }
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
        let in_queue = |mut queued: QueuedMessage| {
            let place = BacklogPlace::Queue(queued.seq);
            if let Some(consumer) = queued.message.waits_for.pop() {
                visit(PendingMessage::of_queued(&consumer, queued), place);
            }
        };
        let wanted = ids.map_or_else(prefilter::all, |ids| prefilter::with_ids(&ids));
        gaps.extend(sql::queued::visit(self.store(), consumer, limit, &wanted, in_queue).await?);
        gaps.extend(self.source_gap().await?);
        Ok(gaps)
    }

    /// Adds their subjects and headers to retrying and running messages. Reads the backlog to each of `depths`, until all are
    /// found. Returns the gaps of that search.
    pub(super) async fn add_heads(
        &self,
        messages: &mut Vec<PendingMessage>,
        consumer: Option<&str>,
        depths: &[usize],
    ) -> Result<Vec<String>, AdminError> {
        let incomplete = messages.iter().filter(|message| message.head.is_none());
        let mut heads: HashMap<MessageRef, _> = incomplete
            .map(|message| (message.id.clone(), None))
            .collect();
        if heads.is_empty() {
            return Ok(Vec::new());
        }
        for depth in depths {
            let mut visit = |waiting: PendingMessage| {
                if let Some(head) = heads.get_mut(&waiting.id) {
                    *head = waiting.head;
                }
            };
            let mut gaps = self.visit_replays(*depth, &mut visit).await?;
            gaps.extend(
                self.visit_backlog(consumer, *depth, |waiting, _| visit(waiting))
                    .await?,
            );
            if gaps.is_empty() || heads.values().all(Option::is_some) {
                break;
            }
        }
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

/// The consumers of the service, for the events that they have not received yet.
pub(super) struct Receivers {
    consumers: BTreeMap<String, ConsumerDescription>,
    /// The service has never run, so its consumers are unknown.
    is_new_service: bool,
}

impl Receivers {
    pub(super) async fn read(admin: &Admin) -> Result<Self, AdminError> {
        Ok(Self {
            consumers: admin.latest_descriptions().await?,
            is_new_service: admin.own_processes().await?.is_empty(),
        })
    }

    /// Returns an event once for each consumer that will receive it. A new service gets one copy for all of its consumers.
    pub(super) fn copies(&self, row: &OutboxRow, state: MessageState) -> Vec<PendingMessage> {
        let receivers = self
            .consumers
            .values()
            .filter(|consumer| consumer.receives(&row.event_type, &row.subject));
        let names = receivers
            .map(|consumer| Some(consumer.name.clone()))
            .chain(self.is_new_service.then_some(None));
        names
            .map(|name| PendingMessage::of_unpublished(name, row, state))
            .collect()
    }
}
