//! Finds the unfinished messages of consumers that a cancellation selects.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    time::SystemTime,
};

use outbox_core::{
    broker::{MessageQuery, WireMessage},
    internal::counted,
    store::{ConsumerDescription, HandlerDescription, HeldReason},
};
use uuid::Uuid;

use crate::job::MessageState;
use crate::{
    admin::{
        error::AdminError,
        handle::Admin,
        matcher::{Matcher, tenant_of},
        messages::SEARCHED,
        pending::PendingMessage,
        plan::{MessageLocation, PlannedMessage},
        selection::{MessageFilter, MessageRef, Selection},
        waiting::{BacklogPlace, IN_FLIGHT, MAX_READ, Receivers},
    },
    job::records::{MessageCopy, MessageIds, Records},
    queue::blocked::ListScope,
};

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

    fn state(&self) -> Option<MessageState> {
        self.filter()?.state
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

    /// The operator has named the messages, and no filter.
    is_by_ids: bool,

    found: HashMap<MessageRef, DatedMessage>,
    warnings: BTreeSet<String>,
}

/// The origin of a found message's id.
#[derive(Clone, Copy, PartialEq)]
enum FoundBy {
    /// The handler's `id` function can still replace the id.
    Headers,
    /// The id is the one that the consumer uses.
    OwnId,
}

struct DatedMessage {
    since: SystemTime,
    /// The number of messages that were found before. Messages that were stored together have the same time.
    position: usize,
    message: PlannedMessage,
}

impl CancelSearch {
    /// Adds a message, or a warning if its consumer cannot cancel it. `place` is where its payload can be read.
    fn add(&mut self, message: PendingMessage, place: Option<BacklogPlace>, found_by: FoundBy) {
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
        if let Some(handler) =
            handler.filter(|handler| handler.computes_ids && found_by == FoundBy::Headers)
        {
            self.warnings.insert(format!(
                "Handler `{}` has an `id` function, so its messages can be cancelled only while they run or retry, and not by subject or tenant.",
                handler.name
            ));
            return;
        }
        // Only the consumer can tell the asker of a request.
        let has_asker = head.is_some_and(WireMessage::has_asker);
        let may_be_request = handler
            .is_some_and(|handler| handler.replies || has_asker && handler.is_of_early_build());
        let location = match place {
            Some(place) if !may_be_request => MessageLocation::Waiting(place),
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

    /// Returns the message `id` for each consumer that may take it, and has neither a copy nor a result.
    fn unlisted_copies(
        &self,
        id: Uuid,
        only: Option<&str>,
        records: &Records,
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
                && records
                    .state(
                        MessageCopy {
                            id,
                            consumer: Some(name),
                            subject,
                        },
                        MessageState::Waiting,
                    )
                    .is_unfinished()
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

    /// Returns whether `listed` has the message as running in each consumer that `wanted` can mean.
    fn has_only_running_copies(&self, wanted: &MessageRef, listed: &[PendingMessage]) -> bool {
        let MessageRef::Message { consumer: only, id } = wanted else {
            return false;
        };
        let running =
            Vec::from_iter(listed.iter().filter(|message| {
                message.message_id == *id && message.state == MessageState::Running
            }));
        let Some(first) = running.first() else {
            return false;
        };
        let may_take = |handler: &HandlerDescription| {
            handler
                .event_type
                .as_ref()
                .is_none_or(|own| *own == first.event_type)
        };
        let meant = self
            .consumers
            .values()
            .filter(|consumer| only.as_ref().is_none_or(|only| *only == consumer.name));
        meant
            .filter(|consumer| consumer.handlers.iter().any(may_take))
            .all(|consumer| {
                running
                    .iter()
                    .any(|message| message.consumer.as_ref() == Some(&consumer.name))
            })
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

            found: HashMap::new(),
            warnings: BTreeSet::new(),
        };
        // The places are searched in the order of a message's path, so that a message that moves on is not missed.
        if wanted.state() != Some(MessageState::Running) {
            self.search_before_backlogs(&wanted, &mut search).await?;
        }
        self.search_consumers(&wanted, running, &mut search).await?;
        match selection {
            Selection::Ids(ids) => self.add_unlisted(ids, &mut search).await?,
            Selection::Matching(filter) => search
                .warnings
                .extend(self.warning_of_timers(filter, &search.consumers).await?),
        }
        self.finish_search(search, &wanted).await
    }

    /// Searches the held events, the outbox and the replays.
    async fn search_before_backlogs(
        &self,
        wanted: &WantedMessages<'_>,
        search: &mut CancelSearch,
    ) -> Result<(), AdminError> {
        let receivers = Receivers::read(self).await?;
        let mut add = |message: PendingMessage, found_by: FoundBy| {
            if wanted.takes(&message) {
                search.add(message, None, found_by);
            }
        };
        for reason in [HeldReason::Retrying, HeldReason::Blocked] {
            let mut after = 0;
            loop {
                let page = self.held_page(reason, after, usize::MAX).await?;
                let Some(last) = page.last() else { break };
                after = last.id;
                for held in page.iter().filter(|held| held.target == self.bus.target()) {
                    for copy in receivers.copies(&held.row, MessageState::of_held(reason)) {
                        add(copy, FoundBy::Headers);
                    }
                }
            }
        }
        let mut gaps = self
            .visit_unpublished(&receivers, MAX_READ, |message| {
                add(message, FoundBy::Headers)
            })
            .await?;
        gaps.extend(
            self.visit_replays(MAX_READ, |message| add(message, FoundBy::OwnId))
                .await?,
        );
        search.add_gaps(gaps);
        Ok(())
    }

    /// Searches the backlogs. The attempt log and the heartbeats add what a backlog lacks: errors, and the ids from `id`
    /// functions.
    async fn search_consumers(
        &self,
        wanted: &WantedMessages<'_>,
        running: Vec<PendingMessage>,
        search: &mut CancelSearch,
    ) -> Result<(), AdminError> {
        let mut listed = running;
        let only_running = wanted
            .filter()
            .filter(|filter| filter.state == Some(MessageState::Running));
        if let Some(filter) = only_running {
            let filter = MessageFilter {
                wants_headers: filter.key.is_some(),
                ..filter.clone()
            };
            let found = self
                .find_messages(MessageState::Running, &filter, usize::MAX)
                .await?;
            search.add_gaps(found.gaps);
            listed = found.messages;
        } else {
            listed.extend(
                self.consumer_messages(MessageState::Retrying, wanted.scope(), SEARCHED)
                    .await?,
            );
            listed.retain(|message| wanted.takes(message));
        }
        let listed_ids: HashSet<_> = listed.iter().map(|message| message.id.clone()).collect();

        // A running message is cancelled by its id alone, and a large backlog takes seconds to read.
        let needs_only_ids = match wanted {
            WantedMessages::Ids(ids) => ids
                .iter()
                .all(|id| search.has_only_running_copies(id, &listed)),
            WantedMessages::Matching(_) => only_running.is_some(),
        };
        if needs_only_ids {
            // The plan counts the messages by tenant.
            self.add_heads(&mut listed, wanted.consumer(), &[IN_FLIGHT])
                .await?;
        }
        for message in listed {
            // A replay was found before, with its headers.
            if !search.found.contains_key(&message.id) {
                search.add(message, None, FoundBy::OwnId);
            }
        }
        if needs_only_ids {
            return Ok(());
        }

        let visit = |message: PendingMessage, place| {
            if listed_ids.contains(&message.id) || wanted.takes(&message) {
                search.add(message, Some(place), FoundBy::Headers);
            }
        };
        let gaps = self
            .visit_backlog_with(wanted.consumer(), MAX_READ, wanted.ids(), visit)
            .await?;
        if wanted.filter().is_some() {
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
            let records = Records::read(
                self.store(),
                vec![MessageIds {
                    id: *id,
                    log_id: None,
                }],
                None,
            )
            .await?;
            for message in search.unlisted_copies(*id, only.as_deref(), &records) {
                search.warnings.insert(format!(
                    "A consumer does not have the message yet, and {gap}. If the message arrives, it is cancelled." ));
                search.add(message, None, FoundBy::OwnId);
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

    /// Leaves out the messages that their consumer has finished or that are in another state than the wanted one, and sorts the others.
    async fn finish_search(
        &self,
        search: CancelSearch,
        wanted: &WantedMessages<'_>,
    ) -> Result<CancellableMessages, AdminError> {
        let mut found = Vec::from_iter(search.found.into_values());
        found.sort_by_key(|dated| (dated.since, dated.position));
        let (times, mut messages): (Vec<_>, Vec<_>) = found
            .into_iter()
            .map(|dated| (dated.since, dated.message))
            .unzip();
        let records = self
            .set_planned_states(
                &mut messages,
                wanted.filter().and_then(MessageFilter::tenant_id),
            )
            .await?;

        let mut cancellable = CancellableMessages {
            warnings: Vec::from_iter(search.warnings),
            ..CancellableMessages::default()
        };
        for (since, mut message) in times.into_iter().zip(messages) {
            if !message.state.is_unfinished()
                || wanted.state().is_some_and(|only| only != message.state)
            {
                continue;
            }
            // An earlier message with the id has the inbox row and the discarded letter. A replay has a letter, too.
            let has_letter = message
                .copy()
                .is_some_and(|copy| records.is_republished(copy.id) || records.is_replaying(copy));
            if has_letter || message.state == MessageState::Running {
                message.location = MessageLocation::InConsumer;
            }
            cancellable.latest = Some(since);
            cancellable.messages.push(message);
        }

        let is_left_to_consumer =
            |message: &&PlannedMessage| message.location == MessageLocation::InConsumer;
        let count = cancellable
            .messages
            .iter()
            .filter(is_left_to_consumer)
            .count() as u64;
        if count > 0 {
            cancellable.warnings.push(format!(
                "The consumers cancel {}, which cannot be restored: running messages, requests, replayed or restored messages, and those that have not \
                 arrived. A running handler ends within ten seconds, unless it finishes earlier.",
                counted(count, "message")
            ));
        }
        Ok(cancellable)
    }
}
