//! Defines the changes that operators can make, and the words with which tools describe each change.

use std::{
    fmt,
    time::{Duration, SystemTime},
};

use outbox_core::{serde_time, store::Component};
use serde::{Deserialize, Serialize};

use super::selection::{MessageRef, Selection};

/// A change that an operator wants. [`Admin::plan`](super::Admin::plan) finds its messages.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Action {
    /// Pauses a consumer or a relay in all processes, also after a restart. Processes notice it within five seconds.
    /// Running handlers finish. [`Relay::dispatch_batch`](crate::Relay::dispatch_batch) ignores pauses.
    Pause(Component),
    /// Ends a pause.
    Resume(Component),
    /// Publishes dead events again, and delivers dead messages again to the consumer that could not handle them. The
    /// attempts start from zero. A replay to a removed consumer is refused.
    Replay(Selection),
    /// Replays dead letters at a limited rate, after a canary: a few dead letters that are replayed first, as a test.
    /// [`Admin::apply`](super::Admin::apply) waits for the canary, and gives the other dead letters due times. So the
    /// replay continues if this process ends afterwards. [`Admin::replays`](super::Admin::replays) shows the progress.
    StartReplay(Selection, ReplayOptions),
    /// Stops the running replay with this number. The dead letters that it has not replayed are unchanged.
    StopReplay(i64),
    /// Discards dead letters, which can be restored for [seven days](super::RESTORABLE_FOR). If the broker delivers
    /// such a message again, it has no effect. Later messages of its key continue.
    Discard(Selection),
    /// Undoes a discard or a cancellation. A discarded message becomes a dead letter again, which no longer blocks its key. A
    /// cancelled timer gets its name and its due time back, and another cancelled message waits for its consumer again.
    ///
    /// A cancelled message that cannot continue stays cancelled, or becomes a dead letter. The plan's warnings say which, and why.
    Restore(Selection),
    /// Deletes discarded messages, the payloads that they had before an edit, and their originals in the stream. This cannot
    /// be undone. Ids can also name dead letters, and messages that were edited or erased before.
    ///
    /// An original stays if another consumer still needs it, or if the broker cannot delete it. The summary then says so.
    Erase(Selection),
    /// Deletes the state of a saga. An open saga ends without a call of its handlers, and its deadlines are cancelled.
    /// Its later messages become dead letters. This cannot be undone.
    #[cfg(feature = "sagas")]
    #[cfg_attr(docsrs, doc(cfg(feature = "sagas")))]
    EraseSaga(super::saga_ref::SagaRef),
    /// Deletes the records of the callers' requests with this type that have no outcome, for example after their handler
    /// was removed. The requests are not cancelled. This cannot be undone.
    #[cfg(feature = "sagas")]
    #[cfg_attr(docsrs, doc(cfg(feature = "sagas")))]
    ForgetRequests(String),
    /// Replaces the payload of one dead letter, and replays it. [`Admin::original`](super::Admin::original) returns the
    /// old payload.
    Edit(MessageRef, Vec<u8>),
    /// Changes the headers of one dead letter, and replays it.
    EditHeaders(MessageRef, HeaderEdit),
    /// Releases the ordering keys that these dead letters block, so that later messages with those keys continue. The
    /// dead letters stay.
    ReleaseKey(Selection),
    /// Ends the delay of messages that wait for a retry.
    RetryNow(Selection),
    /// Makes dead letters of messages that wait for a retry. A message's consumer creates the dead letter, so the
    /// consumer has to run. If an attempt is running and succeeds, the message is handled.
    DeadLetterNow(Selection),
    /// Changes the due time of scheduled events. The duration is the new delay, counted from now.
    ///
    /// The next period of a schedule can only be postponed. An earlier time gives the schedule an extra run, with a new id
    /// and that time as its `occurred_at`.
    Reschedule(Selection, #[serde(with = "serde_time")] Duration),
    /// Cancels messages that are scheduled, wait, retry or run. A cancelled message commits no further effect.
    ///
    /// A scheduled event is not published. Any other message is cancelled only in the consumers of this service. A message
    /// that has not started is discarded at once, and can be [restored](Self::Restore).
    ///
    /// The consumer cancels the others: a running message within ten seconds, unless it finishes earlier, and a request or
    /// an unpublished event when it arrives. [`Outcome::requested`](super::Outcome::requested) lists these messages. The plan's
    /// warnings name the messages that it does not reach, such as those that still wait in RabbitMQ or Kafka.
    Cancel(Selection),
    /// Deletes a consumer that no process runs: its pending messages, its position in the broker, its inbox rows and its
    /// pause. Its dead letters stay. A later consumer of this name handles the stream's messages again. After a move, the
    /// other consumer keeps the inbox.
    RemoveConsumer(String),
    /// Ends a consumer's subscription to a subject that no running process handles. A later handler of the subject
    /// continues at the consumer's present position, if the broker still has these messages.
    RemoveSubject(SubjectRemoval),
    /// Makes a paused consumer handle the messages of its streams again when it is resumed. This cannot be undone.
    Reset(ConsumerReset),
    /// Removes the problem which reports that this consumer has lost messages. The messages are not brought back.
    AcknowledgeLoss(String),
    /// Accepts that no consumer takes the events of this subject, which can have wildcards. The broker in the database
    /// then no longer reports these events, and deletes them after `message_retention`. This cannot be undone.
    AcceptUnread(String),
    /// Makes this database the owner of the service's consumers and dead letters in the broker, after the database was
    /// recreated or renamed. The consumers keep their positions.
    TakeOver,
    /// Deletes the database's records of the service's broker and of its ended runtimes, so that other services in the database
    /// can use another broker. Events of this service that wait in the outbox then go to that broker, too.
    ForgetService,
    /// Ends a change of the service's broker. No runtime can then start with the broker of this
    /// [name](outbox_core::broker::BrokerInfo::name).
    ForgetBroker(String),
    /// Prepares a copy of a database for another environment, such as staging. It concerns all services, and cannot be undone.
    ///
    /// It deletes all events, timers, waiting messages, dead letters and sagas, and what the database knows of brokers and
    /// processes. The tables get a new id, so the original's consumers in NATS refuse the copy. The inboxes stay. The action is
    /// refused if a process uses the database, and can watch the heartbeats for half a minute to find that out.
    PrepareCopy,
}

/// The words that describe an action.
pub(super) struct ActionWords {
    /// The name in the audit log, such as `discard`.
    name: &'static str,
    /// The verb that begins the question with which a tool asks for confirmation, such as `Discard`.
    pub(super) imperative: &'static str,
    /// The verb of a result's summary, such as `discarded`.
    pub(super) participle: &'static str,
}

impl ActionWords {
    const fn new(name: &'static str, imperative: &'static str, participle: &'static str) -> Self {
        Self {
            name,
            imperative,
            participle,
        }
    }
}

impl Action {
    /// Returns the action's name in the audit log, such as `discard`.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.words().name
    }

    /// Returns the words for this action in the audit log, in questions and in summaries.
    pub(super) const fn words(&self) -> ActionWords {
        match self {
            Self::Pause(_) => ActionWords::new("pause", "Pause", "paused"),
            Self::Resume(_) => ActionWords::new("resume", "Resume", "resumed"),
            Self::Replay(_) | Self::StartReplay(..) => {
                ActionWords::new("replay", "Replay", "replayed")
            }
            Self::StopReplay(_) => ActionWords::new("stop-replay", "Stop", "stopped"),
            Self::Discard(_) => ActionWords::new("discard", "Discard", "discarded"),
            Self::Restore(_) => ActionWords::new("restore", "Restore", "restored"),
            Self::Erase(_) => ActionWords::new("erase", "Erase", "erased"),
            #[cfg(feature = "sagas")]
            Self::EraseSaga(_) => ActionWords::new("erase-saga", "Erase", "erased"),
            #[cfg(feature = "sagas")]
            Self::ForgetRequests(_) => ActionWords::new("forget-requests", "Forget", "forgotten"),
            Self::Edit(..) | Self::EditHeaders(..) => {
                ActionWords::new("edit", "Edit and replay", "edited and replayed")
            }
            Self::ReleaseKey(_) => ActionWords::new("release", "Release", "released"),
            Self::RetryNow(_) => ActionWords::new("retry", "Retry", "sent for a retry"),
            Self::DeadLetterNow(_) => {
                ActionWords::new("dead-letter", "Dead-letter", "sent to the dead letters")
            }
            Self::Reschedule(..) => ActionWords::new("reschedule", "Reschedule", "rescheduled"),
            Self::Cancel(_) => ActionWords::new("cancel", "Cancel", "cancelled"),
            Self::RemoveConsumer(_) => ActionWords::new("remove", "Remove", "removed"),
            Self::RemoveSubject(_) => ActionWords::new("remove-subject", "Remove", "removed"),
            Self::Reset(_) => ActionWords::new("reset", "Reset", "reset"),
            Self::AcknowledgeLoss(_) => {
                ActionWords::new("acknowledge", "Acknowledge", "acknowledged")
            }
            Self::AcceptUnread(_) => ActionWords::new("accept-unread", "Accept", "accepted"),
            Self::TakeOver => ActionWords::new("take-over", "Take over", "taken over"),
            Self::ForgetService => ActionWords::new("forget", "Forget", "forgotten"),
            Self::ForgetBroker(_) => ActionWords::new("forget-broker", "Forget", "forgotten"),
            Self::PrepareCopy => ActionWords::new("prepare-copy", "Prepare", "prepared"),
        }
    }

    pub(super) const fn is_replay(&self) -> bool {
        matches!(
            self,
            Self::Replay(_) | Self::StartReplay(..) | Self::Edit(..) | Self::EditHeaders(..)
        )
    }

    /// Returns whether the action needs a change in a broker such as JetStream.
    pub(super) const fn changes_broker(&self) -> bool {
        matches!(
            self,
            Self::Erase(_)
                | Self::RetryNow(_)
                | Self::DeadLetterNow(_)
                | Self::RemoveConsumer(_)
                | Self::RemoveSubject(_)
                | Self::Reset(_)
                | Self::TakeOver
        )
    }

    /// Returns whether the action is for messages that move on without an operator.
    pub(super) const fn is_for_unfinished(&self) -> bool {
        matches!(
            self,
            Self::Cancel(_) | Self::RetryNow(_) | Self::DeadLetterNow(_) | Self::Reschedule(..)
        )
    }

    /// Returns whether no other action can undo this one.
    pub(super) const fn is_irreversible(&self) -> bool {
        match self {
            Self::Erase(_)
            | Self::RemoveConsumer(_)
            | Self::RemoveSubject(_)
            | Self::Reset(_)
            | Self::AcceptUnread(_)
            | Self::PrepareCopy => true,
            #[cfg(feature = "sagas")]
            Self::EraseSaga(_) | Self::ForgetRequests(_) => true,
            _ => false,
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

    /// Returns the noun for the messages that the action changes, or `None` if the action changes no messages.
    pub(super) const fn noun(&self) -> Option<&'static str> {
        match self {
            Self::Replay(_)
            | Self::StartReplay(..)
            | Self::Discard(_)
            | Self::Edit(..)
            | Self::EditHeaders(..)
            | Self::ReleaseKey(_) => Some("dead letter"),
            Self::Restore(_)
            | Self::Erase(_)
            | Self::RetryNow(_)
            | Self::DeadLetterNow(_)
            | Self::Cancel(_) => Some("message"),
            Self::Reschedule(..) => Some("scheduled event"),
            _ => None,
        }
    }
}

impl fmt::Debug for Action {
    /// Omits the payload of an edit, because a payload can contain personal data.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Edit(id, _) | Self::EditHeaders(id, _) => write!(f, "edit {id}"),
            other => f.write_str(&serde_json::to_string(other).unwrap_or_default()),
        }
    }
}

/// The changes of [`Action::EditHeaders`].
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HeaderEdit {
    /// The names of the headers to change, each with its new value. `None` removes the header.
    pub headers: Vec<(String, Option<String>)>,
    /// A new payload. By default the payload stays.
    pub payload: Option<Vec<u8>>,
}

impl fmt::Debug for HeaderEdit {
    /// Omits the values, which can be secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HeaderEdit").finish_non_exhaustive()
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
    /// If `true`, the removal also discards the dead letters that were created because the subject had no handler.
    /// These dead letters then no longer block their ordering keys. In an ordered consumer, the subject's messages that
    /// wait behind them are discarded, too. Default `false`.
    pub discard: bool,
}

impl SubjectRemoval {
    /// Creates a removal that keeps the dead letters.
    #[must_use]
    pub fn new(consumer: impl Into<String>, subject: impl Into<String>) -> Self {
        Self {
            consumer: consumer.into(),
            subject: subject.into(),
            discard: false,
        }
    }
}

/// The consumer that [`Action::Reset`] resets, and how far.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ConsumerReset {
    /// The consumer's name.
    pub consumer: String,
    /// The consumer handles the messages again that were stored since this time. Default: all messages.
    pub since: Option<SystemTime>,
    /// If `true`, the reset is also done if a stream no longer has the first of these messages. Default `false`.
    pub allow_gap: bool,
}

impl ConsumerReset {
    /// Creates a reset to the beginning of the consumer's streams.
    #[must_use]
    pub fn new(consumer: impl Into<String>) -> Self {
        Self {
            consumer: consumer.into(),
            since: None,
            allow_gap: false,
        }
    }
}

/// The options for a replay of many dead letters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReplayOptions {
    /// The number of dead letters to replay first, as a test. The replay stops if one of them fails again, or has no
    /// result after 30 seconds. The 30 seconds start again while the consumer runs a long job, or makes progress through
    /// earlier messages of its queue. The wait for a token of a rate limit is added. With 0, all dead letters are replayed without a test. Default 3.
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
