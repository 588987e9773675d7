//! Finds the unfinished messages of consumers that a cancellation selects.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    time::SystemTime,
};

use outbox_core::{
    broker::{FoundMessage, MessageQuery},
    internal::counted,
    store::{ConsumerDescription, HandlerDescription, HeldReason, OutboxRow},
};
use uuid::Uuid;

use crate::dead_letter::read;
use crate::{
    admin::{
        error::AdminError,
        handle::Admin,
        matcher::{Matcher, tenant_of},
        message_state::MessageState,
        messages::SEARCHED,
        pending::PendingMessage,
        plan::{MessageLocation, PlannedMessage},
        selection::{MessageFilter, MessageRef, Selection},
        sql::{self, settled::Settlements, unpublished::Publishers},
        waiting::BacklogPlace,
    },
    queue::blocked::ListScope,
};

/// The most messages that a plan reads per queue or durable, and from the outbox.
const MAX_READ: usize = 1_000_000;

/// The messages of consumers that a cancellation reaches.
#[derive(Default)]
pub(in crate::admin) struct CancellableMessages {
    /// The messages, the oldest first.
    pub(in crate::admin) messages: Vec<PlannedMessage>,
    /// The latest time at which one of the messages has entered its state.
    pub(in crate::admin) latest: Option<SystemTime>,
    /// Sentences about the messages that the cancellation does not reach, or does not cancel at once.
    pub(in crate::admin) warnings: Vec<String>,
}

/// A [`Selection`] that can test messages.
enum WantedMessages<'a> {
    Ids(HashSet<&'a MessageRef>),
    Matching(Matcher<'a>),
}

impl WantedMessages<'_> {
    fn takes(&self, message: &PendingMessage) -> bool {
        match self {
            Self::Ids(ids) => {
                ids.contains(&message.id) || ids.contains(&MessageRef::from(message.message_id))
            }
            Self::Matching(matcher) => message.matches(matcher) || has_moved_on(message, matcher),
        }
    }

    const fn filter(&self) -> Option<&MessageFilter> {
        match self {
            Self::Ids(_) => None,
            Self::Matching(matcher) => Some(matcher.filter),
        }
    }

    fn consumer(&self) -> Option<&str> {
        self.filter()?.consumer.as_deref()
    }

    /// Returns the messages' own ids, or `None` for a filter.
    fn ids(&self) -> Option<Vec<Uuid>> {
        let Self::Ids(ids) = self else { return None };
        let own_id = |id: &&MessageRef| match id {
            MessageRef::Message { id, .. } => Some(*id),
            MessageRef::Stored(_) => None,
        };
        Some(ids.iter().filter_map(own_id).collect())
    }

    fn scope(&self) -> ListScope<'_> {
        match self.ids().as_deref() {
            Some([only]) => ListScope::Message(*only),
            _ => self.consumer().into(),
        }
    }

    /// Returns the filter's state, unless that is `Waiting`, which includes the other states of consumers.
    fn narrow_state(&self) -> Option<MessageState> {
        self.filter()?
            .state
            .filter(|state| *state != MessageState::Waiting)
    }
}

/// Returns whether a message fails only the filter's `until`, because it has entered another state since that time. A timer
/// can be published while the operator reads the plan. Its id still tells when it was created.
fn has_moved_on(message: &PendingMessage, matcher: &Matcher<'_>) -> bool {
    let created_at = MessageQuery::Id(message.message_id).created_at();
    let is_late = matcher
        .filter
        .until
        .is_some_and(|until| message.since > until);
    is_late
        && created_at.is_some_and(|since| {
            PendingMessage {
                since,
                ..message.clone()
            }
            .matches(matcher)
        })
}

/// The messages that were found so far. A message that moves on is found again, and its later place counts.
struct CancelSearch {
    consumers: BTreeMap<String, ConsumerDescription>,
    /// The service has never run, so its consumers are unknown.
    is_new_service: bool,
    /// The operator has named the messages, and no filter.
    is_by_ids: bool,
    /// The messages that the heartbeats list as running, whether they are wanted or not.
    running: HashSet<MessageRef>,
    found: HashMap<MessageRef, DatedMessage>,
    warnings: BTreeSet<String>,
}

struct DatedMessage {
    since: SystemTime,
    /// The number of messages that were found before. Messages that were stored together have the same time.
    position: usize,
    message: PlannedMessage,
}

impl CancelSearch {
    /// Adds a message, or a warning if its consumer cannot cancel it. `place` is where its payload can be read.
    fn add(&mut self, message: PendingMessage, place: Option<BacklogPlace>) {
        let name = message.consumer.as_deref().unwrap_or_default();
        let consumer = self.consumers.get(name);
        if consumer.is_some_and(|consumer| consumer.without_inbox) {
            self.warnings.insert(format!(
                "Consumer `{name}` has no inbox, so it cannot cancel its messages. It handles them."
            ));
            return;
        }
        let head = message.head.as_deref();
        let handler = consumer
            .zip(head)
            .and_then(|(consumer, head)| consumer.handler(&message.event_type, &head.subject));
        if let Some(handler) = handler.filter(|handler| handler.computes_ids) {
            self.warnings.insert(format!(
                "Handler `{}` has an `id` function, so its messages can be cancelled only while they run or retry, and not by subject or tenant.",
                handler.name
            ));
            return;
        }
        // Only the consumer can tell the asker of a request.
        let is_request = handler.is_some_and(|handler| handler.replies);
        let location = match place {
            Some(place) if !is_request && !self.running.contains(&message.id) => {
                MessageLocation::Waiting(place)
            }
            _ => MessageLocation::InConsumer,
        };
        // The plan lists one message per id, so an id must not also hit the message of another tenant.
        let tenant = head.filter(|_| self.is_by_ids).and_then(|head| {
            tenant_of(
                &self.consumers,
                Some(name),
                &message.event_type,
                &head.subject,
                &head.headers,
            )
        });
        let dated = DatedMessage {
            since: message.since,
            position: self.found.len(),
            message: PlannedMessage {
                location,
                only_tenant: tenant.as_deref().map(outbox_core::tenant::id),
                ..PlannedMessage::of_pending(message)
            },
        };
        self.found.insert(dated.message.id.clone(), dated);
    }

    /// Adds an event that is not published yet, once for each consumer that will receive it.
    fn add_event(&mut self, wanted: &WantedMessages<'_>, row: &OutboxRow) {
        let receivers = self
            .consumers
            .values()
            .filter(|consumer| consumer.receives(&row.event_type, &row.subject));
        let mut receivers = Vec::from_iter(receivers.map(|consumer| Some(consumer.name.clone())));
        if self.is_new_service {
            receivers.push(None);
        }
        for consumer in receivers {
            let message = PendingMessage::of_unpublished(consumer, row);
            if wanted.takes(&message) {
                self.add(message, None);
            }
        }
    }

    /// Returns the message `id` for each consumer that may take it, and has neither a copy nor a result.
    fn unlisted_copies(
        &self,
        id: Uuid,
        only: Option<&str>,
        settlements: &Settlements,
    ) -> Vec<PendingMessage> {
        let copy_in = |consumer: &str| {
            let consumer = Some(consumer.to_owned());
            self.found.get(&MessageRef::Message { consumer, id })
        };
        let known_copy = self.consumers.keys().find_map(|name| copy_in(name));
        let event_type = known_copy.and_then(|dated| dated.message.event_type.as_deref());
        let subject = known_copy.and_then(|dated| dated.message.subject.as_deref());
        let may_take = |handler: &HandlerDescription| {
            event_type
                .zip(handler.event_type.as_deref())
                .is_none_or(|(wanted, own)| wanted == own)
        };
        let lacks_copy = |ConsumerDescription { name, handlers, .. }: &&ConsumerDescription| {
            only.is_none_or(|only| only == name)
                && handlers.iter().any(may_take)
                && copy_in(name).is_none()
                && settlements.state(id, name, subject).is_none()
        };
        let consumers = self.consumers.values().filter(lacks_copy);
        let event_type = event_type.unwrap_or("unknown");
        let copy = |consumer: &ConsumerDescription| {
            PendingMessage::new(
                MessageState::Waiting,
                &consumer.name,
                id,
                event_type,
                None,
                SystemTime::now(),
            )
        };
        consumers.map(copy).collect()
    }

    /// Returns whether each consumer that `wanted` can mean runs the message.
    fn has_only_running_copies(&self, wanted: &MessageRef) -> bool {
        let MessageRef::Message { consumer: None, id } = *wanted else {
            return self.running.contains(wanted);
        };
        let copy_in = |name: &String| MessageRef::Message {
            consumer: Some(name.clone()),
            id,
        };
        let mut copies = self.consumers.keys().map(copy_in);
        let is_running = copies.any(|copy| self.running.contains(&copy));
        is_running
            && self
                .unlisted_copies(id, None, &Settlements::default())
                .is_empty()
    }

    fn add_gaps(&mut self, gaps: Vec<String>) {
        let warnings = gaps
            .into_iter()
            .map(|gap| format!("Further messages can match, and are not cancelled: {gap}."));
        self.warnings.extend(warnings);
    }
}

impl Admin {
    /// Finds the messages of `selection` that a consumer has yet to finish. Scheduled events are not included.
    pub(in crate::admin) async fn find_cancellable(
        &self,
        selection: &Selection,
    ) -> Result<CancellableMessages, AdminError> {
        let wanted = match selection {
            Selection::Ids(ids) => WantedMessages::Ids(ids.iter().collect()),
            Selection::Matching(filter) => WantedMessages::Matching(self.matcher(filter).await?),
        };
        let running = self
            .consumer_messages(MessageState::Running, ListScope::All, SEARCHED)
            .await?;
        let mut search = CancelSearch {
            consumers: self.latest_descriptions().await?,
            is_by_ids: wanted.filter().is_none(),
            is_new_service: self.own_processes().await?.is_empty(),
            running: running.iter().map(|message| message.id.clone()).collect(),
            found: HashMap::new(),
            warnings: BTreeSet::new(),
        };
        // The places are searched in the order of a message's path, so that a message that moves on is not missed.
        if wanted.narrow_state().is_none() {
            self.search_unpublished(&wanted, &mut search).await?;
            self.search_replays(&wanted, &mut search).await?;
        }
        self.search_consumers(&wanted, running, &mut search).await?;
        match selection {
            Selection::Ids(ids) => self.add_unlisted(ids, &mut search).await?,
            Selection::Matching(filter) => search
                .warnings
                .extend(self.warning_of_timers(filter, &search.consumers).await?),
        }
        self.finish_search(search).await
    }

    async fn search_unpublished(
        &self,
        wanted: &WantedMessages<'_>,
        search: &mut CancelSearch,
    ) -> Result<(), AdminError> {
        let target = self.bus.target();
        for reason in [HeldReason::Retrying, HeldReason::Blocked] {
            let mut after = 0;
            loop {
                let page = self.held_page(reason, after, usize::MAX).await?;
                let Some(last) = page.last() else { break };
                after = last.id;
                for held in page.iter().filter(|held| held.target == target) {
                    search.add_event(wanted, &held.row);
                }
            }
        }
        // Without known consumers, nothing says which events of other services concern this one.
        let publishers = if search.is_new_service {
            Publishers::OwnService
        } else {
            Publishers::All
        };
        let mut after = i64::MIN;
        let mut count = 0;
        while count < MAX_READ {
            let page = sql::unpublished::page(self.store(), target, publishers, after).await?;
            let Some(last) = page.last() else {
                return Ok(());
            };
            after = last.seq;
            count += page.len();
            for row in &page {
                search.add_event(wanted, row);
            }
        }
        search.add_gaps(vec![format!(
            "only the oldest {MAX_READ} events in the outbox were searched"
        )]);
        Ok(())
    }

    /// Searches the dead letters that wait for their replay, or are being replayed.
    async fn search_replays(
        &self,
        wanted: &WantedMessages<'_>,
        search: &mut CancelSearch,
    ) -> Result<(), AdminError> {
        let mut after = 0;
        loop {
            let page = read::list_replaying(self.store(), after).await?;
            let Some((last, _)) = page.last() else {
                return Ok(());
            };
            after = *last;
            for (_, letter) in page {
                let id_in_consumer = letter.message.id;
                let Some(mut found) = FoundMessage::new(letter.message, letter.origin) else {
                    continue;
                };
                found.id = id_in_consumer.unwrap_or(found.id);
                let message = PendingMessage::of_waiting(&letter.consumer, found);
                if wanted.takes(&message) {
                    // Without its headers, the message is not taken for one whose `id` function has yet to run.
                    search.add(
                        PendingMessage {
                            head: None,
                            ..message
                        },
                        None,
                    );
                }
            }
        }
    }

    /// Searches the backlogs. The attempt log and the heartbeats add what a backlog lacks: errors, and the ids from `id`
    /// functions.
    async fn search_consumers(
        &self,
        wanted: &WantedMessages<'_>,
        running: Vec<PendingMessage>,
        search: &mut CancelSearch,
    ) -> Result<(), AdminError> {
        let narrow_state = wanted.narrow_state();
        let mut listed = running;
        if let Some((state, filter)) = narrow_state.zip(wanted.filter()) {
            let found = self.find_messages(state, filter, usize::MAX).await?;
            search.add_gaps(found.gaps);
            listed = found.messages;
            listed.retain(|message| message.consumer.is_some());
        } else {
            listed.extend(
                self.consumer_messages(MessageState::Retrying, wanted.scope(), SEARCHED)
                    .await?,
            );
            listed.retain(|message| wanted.takes(message));
        }
        let listed_ids: HashSet<_> = listed.iter().map(|message| message.id.clone()).collect();
        for message in listed {
            search.add(message, None);
        }
        // A running message is cancelled by its id alone, and a large backlog takes seconds to read.
        let needs_only_ids = match wanted {
            WantedMessages::Ids(ids) => ids.iter().all(|id| search.has_only_running_copies(id)),
            WantedMessages::Matching(_) => narrow_state == Some(MessageState::Running),
        };
        if needs_only_ids {
            return Ok(());
        }
        let visit = |message: PendingMessage, place| {
            if listed_ids.contains(&message.id) || narrow_state.is_none() && wanted.takes(&message)
            {
                search.add(message, Some(place));
            }
        };
        let gaps = self
            .visit_backlog_with(wanted.consumer(), MAX_READ, wanted.ids(), visit)
            .await?;
        if wanted.filter().is_some() && narrow_state.is_none() {
            search.add_gaps(gaps);
        }
        Ok(())
    }

    /// Adds each id for the consumers in which it was not found, if their copies can still be in RabbitMQ or Kafka.
    async fn add_unlisted(
        &self,
        ids: &[MessageRef],
        search: &mut CancelSearch,
    ) -> Result<(), AdminError> {
        let Some(gap) = self.source_gap().await? else {
            return Ok(());
        };
        for wanted in ids {
            let MessageRef::Message { consumer: only, id } = wanted else {
                continue;
            };
            if let Some(name) = only {
                self.check_consumer(name).await?;
            }
            let settlements = Settlements::read(self.store(), [*id]).await?;
            for message in search.unlisted_copies(*id, only.as_deref(), &settlements) {
                search.warnings.insert(format!(
                    "A consumer does not have the message yet, and {gap}. If the message arrives, it is cancelled."
                ));
                search.add(message, None);
            }
        }
        Ok(())
    }

    /// A scheduled event has no consumer yet, so a filter for a consumer does not select it.
    async fn warning_of_timers(
        &self,
        filter: &MessageFilter,
        consumers: &BTreeMap<String, ConsumerDescription>,
    ) -> Result<Option<String>, AdminError> {
        let consumer = filter
            .consumer
            .as_ref()
            .and_then(|name| consumers.get(name));
        let Some(consumer) = consumer.filter(|_| filter.state.is_none()) else {
            return Ok(None);
        };
        let of_any_consumer = MessageFilter {
            consumer: None,
            ..filter.clone()
        };
        let timers = self
            .find_messages(MessageState::Scheduled, &of_any_consumer, usize::MAX)
            .await?;
        let is_received = |timer: &&PendingMessage| {
            consumer.receives(
                &timer.event_type,
                timer.subject.as_deref().unwrap_or_default(),
            )
        };
        let count = timers.messages.iter().filter(is_received).count() as u64;
        Ok((count > 0).then(|| {
            format!(
                "Consumer `{}` will also get {}. Other consumers can take such events, so select them by subject, without a consumer.",
                consumer.name,
                counted(count, "scheduled event")
            )
        }))
    }

    /// Leaves out the messages that their consumer has finished, and sorts the others.
    async fn finish_search(&self, search: CancelSearch) -> Result<CancellableMessages, AdminError> {
        let mut found = Vec::from_iter(search.found.into_values());
        let ids = Vec::from_iter(found.iter().filter_map(|dated| dated.message.message_id));
        let settlements = Settlements::read(self.store(), ids).await?;
        found.retain(|DatedMessage { message, .. }| {
            let own = message.message_id.zip(message.consumer.as_deref());
            own.is_none_or(|(id, consumer)| {
                settlements
                    .state(id, consumer, message.subject.as_deref())
                    .is_none()
            })
        });
        // An earlier message has the inbox row and the discarded letter.
        for DatedMessage { message, .. } in &mut found {
            if message
                .message_id
                .is_some_and(|id| settlements.is_republished(id))
            {
                message.location = MessageLocation::InConsumer;
            }
        }
        found.sort_by_key(|dated| (dated.since, dated.position));

        let mut warnings = Vec::from_iter(search.warnings);
        let is_left_to_consumer =
            |dated: &&DatedMessage| dated.message.location == MessageLocation::InConsumer;
        let count = found.iter().filter(is_left_to_consumer).count() as u64;
        if count > 0 {
            warnings.push(format!(
                "The consumers cancel {}, which cannot be restored: running messages, requests, replays, and those that have not \
                 arrived. A running handler ends within ten seconds, unless it finishes earlier.",
                counted(count, "message")
            ));
        }
        Ok(CancellableMessages {
            latest: found.last().map(|dated| dated.since),
            messages: found.into_iter().map(|dated| dated.message).collect(),
            warnings,
        })
    }
}
