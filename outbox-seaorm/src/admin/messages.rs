//! Lists the messages that are neither handled nor dead: retrying, running, blocked and scheduled messages.

use std::{collections::HashMap, fmt, time::SystemTime};

use outbox_core::{
    broker::{DeadLetterId, SearchResult},
    internal::{SagaAddress, one_line},
    serde_time,
    store::{HeldReason, HeldRow, Process, QueueStore},
    wire,
};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    error::AdminError,
    handle::Admin,
    selection::{MessageFilter, MessageRef},
    sql::{self, retrying::RetryingMessage},
    summary::saga_of_row,
};
use crate::{
    outbox::held,
    queue::blocked::{self, BlockedMessage},
};

/// The most messages of consumers that one search reads before it applies its filter.
pub(super) const SEARCHED: u32 = 100_000;

/// The reason why a message is not handled yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum MessageState {
    /// The handler has failed, or the broker has refused the event. The message is tried again.
    Retrying,
    /// The message's handler has been running for more than five seconds.
    Running,
    /// The message waits for other messages of its ordering key or tenant, or until its stream in the broker takes events.
    Blocked,
    /// The event was published with a delay.
    Scheduled,
    /// The message is in a consumer's backlog: it is published, and neither handled nor dead. The backlog includes the
    /// consumer's retrying, running and blocked messages.
    Waiting,
}

impl fmt::Display for MessageState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Retrying => "retrying",
            Self::Running => "running",
            Self::Blocked => "blocked",
            Self::Scheduled => "scheduled",
            Self::Waiting => "waiting",
        })
    }
}

/// A message of a consumer, or an event of the outbox, that is neither handled nor dead. All texts are on one line, and
/// have no control characters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct PendingMessage {
    /// The id that selects the message in actions.
    pub id: MessageRef,
    /// The message's state.
    pub state: MessageState,
    /// The message's consumer. `None` for an event of the outbox.
    pub consumer: Option<String>,
    /// The target of an event of the outbox.
    pub target: Option<String>,
    /// The message's own id.
    pub message_id: Uuid,
    /// The event's stable name.
    pub event_type: String,
    /// The ordering key.
    pub key: Option<String>,
    /// The name of a scheduled event. A recurring event is named `schedule:` and the name of its schedule.
    pub name: Option<String>,
    /// The time since which the message has this state.
    #[serde(with = "serde_time")]
    pub since: SystemTime,
    /// The number of failures that count as attempts.
    pub attempts: u32,
    /// The number of attempts after which the message becomes a dead letter. `None` for an event of the outbox.
    pub max_attempts: Option<u32>,
    /// The last error.
    pub error: Option<String>,
    /// The time at which a retrying or scheduled message is due. `None` while its attempt runs.
    #[serde(with = "serde_time")]
    pub next_attempt_at: Option<SystemTime>,
    /// The message that a blocked message waits for. `None` if an event waits for its stream or for the relay, and if a
    /// consumer's message waits for any free slot of its key or tenant.
    pub blocked_by: Option<Blocker>,
    /// The host and process of a running message.
    pub process: Option<String>,
    #[serde(skip)]
    pub(super) attempt_id: Option<Uuid>,
    /// The saga that may wait for an event of the outbox.
    #[serde(skip)]
    pub(super) saga: Option<Box<SagaAddress>>,
}

/// The message that a blocked message waits for: the first unfinished message with the same ordering key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Blocker {
    /// The id of the first message.
    pub id: MessageRef,
    /// `true` if the first message is a dead letter. The key then waits until an operator replays, discards or releases
    /// that dead letter.
    pub is_dead: bool,
}

impl PendingMessage {
    pub(super) fn new(
        state: MessageState,
        consumer: &str,
        id: Uuid,
        event_type: &str,
        key: Option<&str>,
        since: SystemTime,
    ) -> Self {
        Self {
            id: MessageRef::Message {
                consumer: Some(consumer.to_owned()),
                id,
            },
            state,
            consumer: Some(consumer.to_owned()),
            target: None,
            message_id: id,
            event_type: one_line(event_type, 200),
            key: key.map(|key| one_line(key, 200)),
            name: None,
            since,
            attempts: 0,
            max_attempts: None,
            error: None,
            next_attempt_at: None,
            blocked_by: None,
            process: None,
            attempt_id: None,
            saga: None,
        }
    }

    /// Describes a held event. Returns `None` unless the event is retrying, blocked or scheduled.
    pub(super) fn of_held(held: &HeldRow) -> Option<Self> {
        let state = match held.reason {
            HeldReason::Retrying => MessageState::Retrying,
            HeldReason::Blocked => MessageState::Blocked,
            HeldReason::Scheduled => MessageState::Scheduled,
            _ => return None,
        };
        let row = &held.row;
        Some(Self {
            id: DeadLetterId::Outbox(held.id).into(),
            consumer: None,
            target: Some(held.target.clone()),
            name: held.name.as_deref().map(|name| one_line(name, 255)),
            attempts: held.attempts,
            saga: saga_of_row(held),
            error: held
                .last_error
                .as_deref()
                .map(|error| one_line(error, 1000)),
            next_attempt_at: SystemTime::now()
                .checked_add(held.due_in)
                .filter(|_| state != MessageState::Blocked),
            ..Self::new(
                state,
                "",
                row.id,
                &row.event_type,
                row.message_key().as_deref(),
                held.held_at,
            )
        })
    }

    fn of_retrying(retrying: &RetryingMessage) -> Self {
        let now = SystemTime::now();
        let since = now.checked_sub(retrying.failing_for).unwrap_or(now);
        Self {
            attempts: retrying.attempts,
            error: retrying.error.as_deref().map(|error| one_line(error, 1000)),
            next_attempt_at: retrying.due_in.and_then(|time| now.checked_add(time)),
            attempt_id: Some(retrying.attempt_id),
            ..Self::new(
                MessageState::Retrying,
                &retrying.consumer,
                retrying.message_id,
                &retrying.event_type,
                retrying.key.as_deref(),
                since,
            )
        }
    }

    /// Describes a blocked message of a queue. Returns `None` if the message's headers cannot be read.
    fn of_blocked(blocked: &BlockedMessage) -> Option<Self> {
        let message = wire::incoming(&blocked.message, blocked.stored_at).ok()?;
        let first = wire::incoming(&blocked.first, blocked.stored_at)
            .ok()
            .map(|first| MessageRef::Message {
                consumer: Some(blocked.consumer.clone()),
                id: first.id,
            });
        let dead = blocked
            .dead_letter
            .map(|number| DeadLetterId::Consumer(number).into());
        let is_dead = dead.is_some();
        Some(Self {
            blocked_by: dead.or(first).map(|id| Blocker { id, is_dead }),
            ..Self::new(
                MessageState::Blocked,
                &blocked.consumer,
                message.id,
                &message.event_type,
                message.key.as_deref(),
                blocked.stored_at,
            )
        })
    }

    pub(super) fn matches(&self, filter: &MessageFilter) -> bool {
        // The filter's text is searched in the error or in the timer's name. One of the two suffices, because only
        // scheduled events have a name, and they have no error.
        let error_or_name = self.error.as_ref().or(self.name.as_ref());
        let texts = [error_or_name.map(String::as_str), self.key.as_deref()];
        filter.cause.is_none()
            && filter.admits(
                self.consumer.as_deref(),
                Some(&self.event_type),
                texts,
                self.since,
            )
    }
}

impl Admin {
    /// Lists the messages in a state: first the consumers' messages, then the events of the outbox. The consumers'
    /// retrying messages are sorted by their last failure, the latest first. Waiting messages are sorted by their age,
    /// the oldest first. An unknown consumer is an error.
    ///
    /// Only a part of a large backlog is searched. [`search_messages`](Self::search_messages) also says which part.
    pub async fn messages(
        &self,
        state: MessageState,
        filter: &MessageFilter,
    ) -> Result<Vec<PendingMessage>, AdminError> {
        Ok(self.search_messages(state, filter).await?.messages)
    }

    /// Lists the same messages as [`messages`](Self::messages), with the places that the search has left out.
    pub async fn search_messages(
        &self,
        state: MessageState,
        filter: &MessageFilter,
    ) -> Result<SearchResult<PendingMessage>, AdminError> {
        match state {
            MessageState::Waiting => self.find_waiting(filter, filter.limit()).await,
            _ => self.find_messages(state, filter, filter.limit()).await,
        }
    }

    /// Finds up to `most` retrying, running, blocked or scheduled messages that match `filter`.
    pub(super) async fn find_messages(
        &self,
        state: MessageState,
        filter: &MessageFilter,
        most: usize,
    ) -> Result<SearchResult<PendingMessage>, AdminError> {
        let consumer = filter.consumer.as_deref();
        if let Some(name) = consumer {
            self.check_consumer(name).await?;
        }
        let searched = if filter.is_narrow() {
            SEARCHED
        } else {
            u32::try_from(most).unwrap_or(SEARCHED)
        };
        let mut found = match filter.after {
            None => self.consumer_messages(state, consumer, searched).await?,
            Some(_) => Vec::new(),
        };
        let mut result = SearchResult::default();
        if found.len() == SEARCHED as usize {
            result.gaps.push(format!(
                "only {SEARCHED} {state} messages of consumers were searched"
            ));
        }
        found.retain(|message| message.matches(filter));
        let reason = match state {
            MessageState::Retrying => Some(HeldReason::Retrying),
            MessageState::Blocked => Some(HeldReason::Blocked),
            MessageState::Scheduled => Some(HeldReason::Scheduled),
            MessageState::Running | MessageState::Waiting => None,
        };
        let mut after = match filter.after {
            Some(DeadLetterId::Outbox(id)) => id,
            _ => 0,
        };
        while let Some(reason) = reason
            && consumer.is_none()
            && found.len() < most
        {
            let rows = self
                .held_page(reason, after, (most - found.len()).max(32))
                .await?;
            let Some(last) = rows.last() else { break };
            after = last.id;
            let page = self.with_blockers(&rows).await?.into_iter();
            found.extend(page.filter(|message| message.matches(filter)));
        }
        found.truncate(most);
        result.messages = found;
        Ok(result)
    }

    /// Describes the retrying, blocked and scheduled events among `rows`. For a blocked event, sets `blocked_by` to the
    /// first held event of the same ordering key.
    pub(super) async fn with_blockers(
        &self,
        rows: &[HeldRow],
    ) -> Result<Vec<PendingMessage>, AdminError> {
        let mut messages = Vec::new();
        let mut first_by_key = HashMap::new();
        for row in rows {
            let Some(mut message) = PendingMessage::of_held(row) else {
                continue;
            };
            if let (HeldReason::Blocked, Some(key)) = (row.reason, &row.row.key) {
                let first = match first_by_key.get(&(&row.target, key)) {
                    Some(first) => *first,
                    None => held::first(self.store(), &row.target, key).await?,
                };
                first_by_key.insert((&row.target, key), first);
                message.blocked_by =
                    first
                        .filter(|first| first.id != row.id)
                        .map(|first| Blocker {
                            id: DeadLetterId::Outbox(first.id).into(),
                            is_dead: first.reason == HeldReason::Dead,
                        });
            }
            messages.push(message);
        }
        Ok(messages)
    }

    /// Lists the messages in `state` of one consumer, or of all consumers. Reads at most `most` rows.
    pub(super) async fn consumer_messages(
        &self,
        state: MessageState,
        consumer: Option<&str>,
        most: u32,
    ) -> Result<Vec<PendingMessage>, AdminError> {
        let processes = self.own_processes().await?;
        let mut messages = match state {
            MessageState::Scheduled | MessageState::Waiting => Vec::new(),
            MessageState::Running => running(&processes),
            MessageState::Blocked => {
                let blocked = blocked::list(self.store(), consumer, most).await?;
                blocked
                    .iter()
                    .filter_map(PendingMessage::of_blocked)
                    .collect()
            }
            MessageState::Retrying => {
                let mut retrying = sql::retrying::list(self.store(), consumer, most).await?;
                if !retrying.is_empty() && self.compare_broker(&processes).is_ok() {
                    let progress = self
                        .store()
                        .consumers(&self.broker)
                        .await
                        .unwrap_or_default();
                    drop_stale(&mut retrying, &progress);
                }
                retrying.iter().map(PendingMessage::of_retrying).collect()
            }
        };
        for message in &mut messages {
            let name = message.consumer.as_deref().unwrap_or_default();
            let described = processes
                .iter()
                .rev()
                .find_map(|process| process.consumer(name));
            // Without an order, a message does not wait for a certain other message.
            if described.is_some_and(|consumer| !consumer.ordered) {
                message.blocked_by.take_if(|first| !first.is_dead);
            }
            let mut handlers = described
                .into_iter()
                .flat_map(|consumer| &consumer.handlers);
            // `max_attempts` depends on the handler. The attempt log lacks the message's subject, which would identify
            // the handler, so this takes the first handler that accepts the event type.
            let handler = handlers.find(|handler| {
                handler
                    .event_type
                    .as_ref()
                    .is_none_or(|own| *own == message.event_type)
            });
            message.max_attempts = handler.map(|handler| handler.max_attempts);
        }
        Ok(messages)
    }
}

/// Removes from `retrying` the messages of each consumer that has no backlog in the broker. Such a message has expired
/// or was purged in the broker, and is never retried. Its row stays in the attempt log until the row is pruned.
pub(super) fn drop_stale(
    retrying: &mut Vec<RetryingMessage>,
    progress: &[outbox_core::broker::ConsumerProgress],
) {
    retrying.retain(|message| {
        let mut own_progress = progress
            .iter()
            .filter(|entry| entry.name == message.consumer)
            .peekable();
        own_progress.peek().is_none()
            || own_progress.any(|entry| entry.pending + entry.ack_pending > 0)
    });
}

/// Lists the long-running handler calls that the live processes have reported, the oldest call first.
fn running(processes: &[Process]) -> Vec<PendingMessage> {
    let live = processes.iter().filter(|process| process.is_live());
    let calls = live.flat_map(|process| {
        process
            .status
            .running
            .iter()
            .map(move |call| (process, call))
    });
    let mut messages: Vec<_> = calls
        .map(|(process, call)| PendingMessage {
            attempts: call.attempt.saturating_sub(1),
            process: Some(one_line(&process.description.host, 255)),
            ..PendingMessage::new(
                MessageState::Running,
                &call.consumer,
                call.message_id,
                &call.event_type,
                call.key.as_deref(),
                call.since,
            )
        })
        .collect();
    messages.sort_by_key(|message| message.since);
    messages
}
