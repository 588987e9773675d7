//! Describes a message that is neither handled nor dead.

use std::time::SystemTime;

use outbox_core::{
    broker::{DeadLetterId, FoundMessage, WireMessage},
    internal::one_line,
    serde_time,
    store::{HeldRow, OutboxRow, in_source},
    wire,
};
use serde::Serialize;
use uuid::Uuid;

use super::{
    matcher::{MatchedFields, Matcher},
    selection::MessageRef,
    sql::{queued::QueuedMessage, retrying::RetryingMessage},
    summary::head_of_row,
};
use crate::job::MessageState;
use crate::{
    job::{
        progress::JobProgress,
        records::{MessageCopy, MessageIds},
    },
    queue::blocked::BlockedMessage,
};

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
    /// The subject. `None` for a consumer's retrying or running message, unless the filter has a subject or a tenant.
    pub subject: Option<String>,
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
    /// The host and process of a running message. `None` until a heartbeat of that process lists the message.
    pub process: Option<String>,
    /// The progress of a running or retrying job that has saved a checkpoint.
    pub progress: Option<JobProgress>,
    #[serde(skip)]
    pub(super) attempt_id: Option<Uuid>,
    /// The message's subject and headers, if they are known.
    #[serde(skip)]
    pub(super) head: Option<Box<WireMessage>>,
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
            subject: None,
            key: key.map(|key| one_line(key, 200)),
            name: None,
            since,
            attempts: 0,
            max_attempts: None,
            error: None,
            next_attempt_at: None,
            blocked_by: None,
            process: None,
            progress: None,
            attempt_id: None,
            head: None,
        }
    }

    /// Describes a held event. Returns `None` unless the event is retrying, blocked or scheduled.
    pub(super) fn of_held(held: &HeldRow) -> Option<Self> {
        let state =
            Some(MessageState::of_held(held.reason)).filter(|state| state.is_unfinished())?;
        let row = &held.row;
        Some(Self {
            id: DeadLetterId::Outbox(held.id).into(),
            consumer: None,
            target: Some(held.target.clone()),
            name: held.name.as_deref().map(|name| one_line(name, 255)),
            attempts: held.attempts,
            subject: Some(one_line(&row.subject, 200)),
            head: head_of_row(row),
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

    pub(super) fn of_retrying(retrying: &RetryingMessage) -> Self {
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
    pub(super) fn of_blocked(blocked: &BlockedMessage) -> Option<Self> {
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
        let described = Self {
            blocked_by: dead.or(first).map(|id| Blocker { id, is_dead }),
            ..Self::new(
                MessageState::Blocked,
                &blocked.consumer,
                message.id,
                &message.event_type,
                message.key.as_deref(),
                blocked.stored_at,
            )
        };
        Some(described.with_head(blocked.message.clone()))
    }

    /// Describes a message of the backlog of `consumer`.
    pub(super) fn of_waiting(consumer: &str, found: FoundMessage) -> Self {
        let described = Self {
            attempt_id: Some(in_source(&found.source, found.id)),
            ..Self::new(
                MessageState::Waiting,
                consumer,
                found.id,
                &found.event_type,
                found.key.as_deref(),
                found.origin.stored_at,
            )
        };
        described.with_head(found.head)
    }

    /// Describes a message of the queue of `consumer`.
    pub(super) fn of_queued(consumer: &str, queued: QueuedMessage) -> Self {
        Self {
            state: queued.state,
            ..Self::of_waiting(consumer, queued.message)
        }
    }

    /// Describes an event of the outbox as a message of `consumer`, or of all consumers.
    pub(super) fn of_unpublished(
        consumer: Option<String>,
        row: &OutboxRow,
        state: MessageState,
    ) -> Self {
        let key = row.message_key();
        Self {
            id: MessageRef::Message {
                consumer: consumer.clone(),
                id: row.id,
            },
            consumer,
            subject: Some(one_line(&row.subject, 200)),
            head: head_of_row(row),
            ..Self::new(
                state,
                "",
                row.id,
                &row.event_type,
                key.as_deref(),
                row.occurred_at,
            )
        }
    }

    pub(super) fn with_head(self, head: WireMessage) -> Self {
        Self {
            subject: Some(one_line(&head.subject, 200)),
            head: Some(Box::new(head)),
            ..self
        }
    }

    /// Returns `true` if the message meets all conditions of the filter except `state` and `after`.
    pub(super) fn matches(&self, matcher: &Matcher<'_>) -> bool {
        let candidate = MatchedFields {
            consumer: self.consumer.as_deref(),
            event_type: Some(&self.event_type),
            subject: self.subject.as_deref(),
            key: self.key.as_deref(),
            // Only scheduled events have a name, and they have no error.
            text: self.error.as_deref().or(self.name.as_deref()),
            head: self.head.as_deref(),
            at: self.since,
        };
        matcher.filter.cause.is_none()
            && matcher.filter.replay.is_none()
            && matcher.admits(&candidate)
    }

    pub(super) const fn ids(&self) -> MessageIds {
        MessageIds {
            id: self.message_id,
            log_id: self.attempt_id,
        }
    }

    pub(super) fn copy(&self) -> MessageCopy<'_> {
        MessageCopy {
            id: self.message_id,
            consumer: self.consumer.as_deref(),
            subject: self.subject.as_deref(),
        }
    }
}
