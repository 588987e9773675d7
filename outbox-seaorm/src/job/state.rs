//! Defines the states of a message, and the rule that chooses one. Each view of a message uses this rule.

use std::fmt;

use outbox_core::store::HeldReason;
use serde::{Deserialize, Serialize};

/// The state of a message in one consumer, or in the outbox. A state that needs an operator more comes first in the order.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum MessageState {
    /// The message is a dead letter of its consumer, or of the relay.
    Dead,
    /// The handler has failed, or the broker has refused the event. The message is tried again.
    Retrying,
    /// The message waits for other messages of its ordering key or tenant, or until its stream takes events.
    Blocked,
    /// A handler runs the message. A handler with a transaction writes nothing at its start, so it shows after five to ten
    /// seconds.
    Running,
    /// The message waits in the outbox, in its consumer's backlog, or for its replay.
    Waiting,
    /// The event was published with a delay, which has not passed.
    Scheduled,
    /// An operator has discarded the message's dead letter.
    Discarded,
    /// The application or an operator has cancelled the message. It commits no further effect.
    Cancelled,
    /// An operator has erased the message, which was dead, discarded or cancelled.
    Erased,
    /// The handler has succeeded.
    Handled,
    /// A newer message of the key has [replaced](outbox_core::Consumer::latest_per_key) the message.
    Replaced,
    /// The broker has the message, and no consumer of this service waits for it or has a record of it.
    Published,
    /// No record of the message was found. The id is wrong, the consumer does not take the message, or the inbox has
    /// forgotten it. Or the message waits in a place that was not searched.
    #[default]
    Unknown,
}

impl MessageState {
    /// The states of the messages that continue without a replay. Operators can list and cancel these messages.
    pub const UNFINISHED: [Self; 5] = [
        Self::Retrying,
        Self::Running,
        Self::Blocked,
        Self::Scheduled,
        Self::Waiting,
    ];

    /// Returns whether the state is one of [`UNFINISHED`](Self::UNFINISHED).
    #[must_use]
    pub fn is_unfinished(self) -> bool {
        Self::UNFINISHED.contains(&self)
    }

    /// Returns the state of a queue's message whose claim has this `state`, or that has no claim.
    pub(crate) fn of_claim(state: Option<&str>) -> Self {
        if state == Some("blocked") {
            Self::Blocked
        } else {
            Self::Waiting
        }
    }

    /// Returns the state that a row of `outbox_held` implies.
    pub(crate) const fn of_held(reason: HeldReason) -> Self {
        match reason {
            HeldReason::Retrying => Self::Retrying,
            HeldReason::Blocked => Self::Blocked,
            HeldReason::Scheduled => Self::Scheduled,
            HeldReason::Discarded => Self::Discarded,
            _ => Self::Dead,
        }
    }
}

impl fmt::Display for MessageState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Dead => "dead",
            Self::Retrying => "retrying",
            Self::Blocked => "blocked",
            Self::Running => "running",
            Self::Waiting => "waiting",
            Self::Scheduled => "scheduled",
            Self::Discarded => "discarded",
            Self::Cancelled => "cancelled",
            Self::Erased => "erased",
            Self::Handled => "handled",
            Self::Replaced => "replaced",
            Self::Published => "published",
            Self::Unknown => "unknown",
        })
    }
}

/// What is known of one message in one consumer. The facts can disagree, because they have different ages.
pub(super) struct Facts {
    /// The state that follows from the place in which the message was found, such as a backlog.
    pub(super) place: MessageState,
    /// How the message has ended, by its inbox row.
    pub(super) inbox: Option<MessageState>,
    pub(super) letter: Option<LetterFact>,
    pub(super) attempt: Option<AttemptFact>,

    pub(super) is_cancelled_timer: bool,
    pub(super) is_erased: bool,
}

/// A message's row in `outbox_dead_letter`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LetterFact {
    /// The letter is dead because another message has its id. The inbox row is that of the other message.
    ReusedId,
    Dead,
    Replaying,
    Discarded,
}

/// What the attempt log or a heartbeat says of a message. The most reliable fact comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum AttemptFact {
    Running,
    /// An attempt has failed, and the next one has not begun.
    Delayed,
    /// The last heartbeat of a live process lists the message as running. It does so for some seconds after a failure, too.
    InHeartbeat,
    /// An earlier attempt has failed. The next one can be running in a transaction.
    Failed,
}

impl Facts {
    /// Chooses the state. The facts that are written last in a message's life count first.
    pub(super) const fn state(&self) -> MessageState {
        use MessageState as State;

        let ended = match (self.letter, self.inbox, self.attempt) {
            (Some(LetterFact::ReusedId), ..) => return State::Dead,
            (_, Some(end @ (State::Handled | State::Replaced)), _) => return end,
            (Some(LetterFact::Dead), ..) => return State::Dead,
            (_, Some(end), _) => end,
            (.., Some(AttemptFact::Running | AttemptFact::InHeartbeat)) => return State::Running,
            (.., Some(AttemptFact::Delayed | AttemptFact::Failed)) => return State::Retrying,
            _ => match self.place {
                State::Discarded | State::Published | State::Unknown => match self.letter {
                    Some(LetterFact::Replaying) => return State::Waiting,
                    _ if self.is_cancelled_timer => State::Cancelled,
                    _ => self.place,
                },
                place => return place,
            },
        };
        if self.is_erased { State::Erased } else { ended }
    }
}
