//! The changes that operators can make.

use std::{fmt, time::Duration};

use outbox_core::{serde_time, store::Component};
use serde::{Deserialize, Serialize};

use super::selection::{MessageRef, Selection};

/// A change that an operator wants. [`Admin::plan`](super::Admin::plan) finds its messages.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Action {
    /// Pauses a consumer or a relay in all processes, also after a restart. Processes notice it within five seconds. Running
    /// handlers finish. [`Relay::dispatch_batch`](outbox_core::Relay::dispatch_batch) ignores pauses.
    Pause(Component),
    /// Ends a pause.
    Resume(Component),
    /// Publishes dead events again, and delivers dead messages again to the consumer that could not handle them. The
    /// attempts start from zero.
    Replay(Selection),
    /// The same at a limited rate, after a canary. Applying it waits for the canary, and gives the other dead letters due times.
    /// So the replay continues if this process ends afterwards. [`Admin::replays`](super::Admin::replays) shows the progress.
    StartReplay(Selection, ReplayOptions),
    /// Stops the running replay with this number. The dead letters that it has not replayed are unchanged.
    StopReplay(i64),
    /// Discards dead letters, which can be restored for [seven days](super::RESTORABLE_FOR). If the broker delivers such a message
    /// again, it has no effect. Later messages of its key continue.
    Discard(Selection),
    /// Makes discarded messages dead letters again. They no longer block their keys.
    Restore(Selection),
    /// Deletes discarded messages, and the payloads that they had before an edit. This cannot be undone. Ids can also name
    /// dead letters.
    Erase(Selection),
    /// Replaces the payload of one dead letter, and replays it. [`Admin::original`](super::Admin::original) returns the old payload.
    Edit(MessageRef, Vec<u8>),
    /// Lets later messages of their keys pass these dead letters. The dead letters stay.
    ReleaseKey(Selection),
    /// Ends the delay of messages that wait for a retry.
    RetryNow(Selection),
    /// Makes dead letters of messages that wait for a retry. A message's consumer does this, so it has to run. If an attempt
    /// is running and succeeds, the message is handled.
    DeadLetterNow(Selection),
    /// Publishes scheduled events after this time from now.
    Reschedule(Selection, #[serde(with = "serde_time")] Duration),
    /// Discards scheduled events. They can be restored as dead letters.
    Cancel(Selection),
    /// Deletes a consumer that no process runs: its pending messages, its position in the broker, its inbox rows and its
    /// pause. Its dead letters stay. A later consumer of this name handles the stream's messages again.
    RemoveConsumer(String),
    /// Ends a consumer's subscription to a subject that no running process handles. A later handler of the subject is a new one.
    RemoveSubject(SubjectRemoval),
    /// Ends the report that this consumer has lost messages.
    AcknowledgeLoss(String),
    /// Makes this database the owner of the service's consumers and dead letters in the broker, after the database was
    /// recreated or renamed. The consumers keep their positions.
    TakeOver,
    /// Deletes the entries of the service's ended runtimes, so that other services in the database can use another broker.
    /// Events of this service that wait in the outbox then go to that broker, too.
    ForgetService,
}

impl Action {
    /// The name in the audit log, such as `discard`.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.words().0
    }

    /// The name, the imperative, and the past participle.
    pub(super) const fn words(&self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::Pause(_) => ("pause", "Pause", "paused"),
            Self::Resume(_) => ("resume", "Resume", "resumed"),
            Self::Replay(_) | Self::StartReplay(..) => ("replay", "Replay", "replayed"),
            Self::StopReplay(_) => ("stop-replay", "Stop", "stopped"),
            Self::Discard(_) => ("discard", "Discard", "discarded"),
            Self::Restore(_) => ("restore", "Restore", "restored"),
            Self::Erase(_) => ("erase", "Erase", "erased"),
            Self::Edit(..) => ("edit", "Edit and replay", "edited and replayed"),
            Self::ReleaseKey(_) => ("release", "Release", "released"),
            Self::RetryNow(_) => ("retry", "Retry", "sent for a retry"),
            Self::DeadLetterNow(_) => ("dead-letter", "Dead-letter", "sent to the dead letters"),
            Self::Reschedule(..) => ("reschedule", "Reschedule", "rescheduled"),
            Self::Cancel(_) => ("cancel", "Cancel", "cancelled"),
            Self::RemoveConsumer(_) => ("remove", "Remove", "removed"),
            Self::RemoveSubject(_) => ("remove-subject", "Remove", "removed"),
            Self::AcknowledgeLoss(_) => ("acknowledge", "Acknowledge", "acknowledged"),
            Self::TakeOver => ("take-over", "Take over", "taken over"),
            Self::ForgetService => ("forget", "Forget", "forgotten"),
        }
    }

    pub(super) const fn selection_mut(&mut self) -> Option<&mut Selection> {
        match self {
            Self::Replay(selection)
            | Self::StartReplay(selection, _)
            | Self::Discard(selection)
            | Self::Restore(selection)
            | Self::Erase(selection)
            | Self::ReleaseKey(selection)
            | Self::RetryNow(selection)
            | Self::DeadLetterNow(selection)
            | Self::Reschedule(selection, _)
            | Self::Cancel(selection) => Some(selection),
            _ => None,
        }
    }

    /// The noun for its messages. `None` if it does not change messages.
    pub(super) const fn noun(&self) -> Option<&'static str> {
        match self {
            Self::Replay(_)
            | Self::StartReplay(..)
            | Self::Discard(_)
            | Self::Edit(..)
            | Self::ReleaseKey(_) => Some("dead letter"),
            Self::Restore(_) | Self::Erase(_) | Self::RetryNow(_) | Self::DeadLetterNow(_) => {
                Some("message")
            }
            Self::Reschedule(..) | Self::Cancel(_) => Some("scheduled event"),
            _ => None,
        }
    }
}

impl fmt::Debug for Action {
    /// Does not show the payload of an edit.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Edit(id, _) => write!(f, "edit {id}"),
            other => f.write_str(&serde_json::to_string(other).unwrap_or_default()),
        }
    }
}

/// The subject that [`Action::RemoveSubject`] removes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SubjectRemoval {
    /// The consumer's name.
    pub consumer: String,
    /// One of the consumer's subscribed subjects, with its wildcards.
    pub subject: String,
    /// Whether to discard the dead letters that the missing handler has caused. That releases their keys. Default `false`.
    pub discard: bool,
}

impl SubjectRemoval {
    /// A removal that keeps the dead letters.
    #[must_use]
    pub fn new(consumer: impl Into<String>, subject: impl Into<String>) -> Self {
        Self {
            consumer: consumer.into(),
            subject: subject.into(),
            discard: false,
        }
    }
}

/// How to replay many dead letters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReplayOptions {
    /// How many dead letters to replay first, as a test. The replay stops if one of them fails again, or has no result after
    /// 30 seconds. That time does not run while the messages before them in the consumer's queue are handled. 0 replays all without
    /// a test. Default 3.
    pub canary: u32,
    /// The most dead letters to replay per second. Default 200.
    pub per_second: u32,
}

impl Default for ReplayOptions {
    fn default() -> Self {
        Self {
            canary: 3,
            per_second: 200,
        }
    }
}
