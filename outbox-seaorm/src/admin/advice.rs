//! An operator's first step for each problem.

use outbox_core::{Problem, Trend, store::Component};
use serde::Serialize;

use super::{action::Action, messages::MessageState, selection::MessageRef};

/// The first step for a [`Problem`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Advice {
    /// Instructions, and their effect. Names are between backticks.
    pub text: String,
    /// The step in a tool. The command prints a command line for it, and the dashboard shows a button.
    pub step: Step,
}

/// A step that an operator takes in a tool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Step {
    /// Make a change.
    Apply(Action),
    /// Look at details.
    Show(View),
    /// Create or update the tables.
    Migrate,
}

/// A listing or a page of a tool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum View {
    /// The problems, read again.
    Overview,
    /// The processes, with their hosts and errors.
    Processes,
    /// The backlog and limits of a consumer.
    Consumer(String),
    /// The causes of the dead letters: those of one consumer, or all.
    DeadLetters(Option<String>),
    /// The messages in a state: those of one consumer, or all.
    Messages(MessageState, Option<String>),
    /// The history of a message.
    Message(MessageRef),
}

impl Advice {
    /// The first step for `problem`.
    #[must_use]
    pub fn of(problem: &Problem) -> Self {
        let (text, step) = Self::remedy(problem);
        Self {
            text: text.to_owned(),
            step,
        }
    }

    #[rustfmt::skip]
    fn remedy(problem: &Problem) -> (&'static str, Step) {
        use {MessageState as M, Step::{Apply, Show}};
        match problem {
            Problem::NotRunning { .. } =>
                ("Correct what the error names, and start the process again.", Show(View::Processes)),
            Problem::Schema { .. } =>
                ("Check that this is the service's database. If it is, create or update the tables.", Step::Migrate),
            Problem::Database { .. } =>
                ("Check the database, the network, and the permissions of this user. Messages wait meanwhile.", Show(View::Overview)),
            Problem::DatabaseReadOnly => (
                "Check for a failover, a full disk, or a read-only setting. Check that this is the primary. Messages wait meanwhile.",
                Show(View::Overview),
            ),
            Problem::DatabaseLocked { .. } => (
                "Ask the owner of that session to end its transaction, or end the session: `pg_terminate_backend` on PostgreSQL, \
                 `KILL` on MySQL.",
                Show(View::Overview),
            ),
            Problem::ProcessSilent { error: Some(_), .. } =>
                ("Correct what the error names. The process then continues.", Show(View::Processes)),
            Problem::ProcessSilent { .. } => (
                "Read the log of this process. If it runs, check its password and its network to the database. Otherwise start another one.",
                Show(View::Processes),
            ),
            Problem::Broker { .. } =>
                ("Check the broker, the network, and the permissions of this user. Events wait in the outbox meanwhile.", Show(View::Overview)),
            Problem::Unknown { .. } =>
                ("Correct what the error names, so that this tool sees what the service's processes use.", Show(View::Processes)),
            Problem::BrokerConflict { .. } =>
                ("Stop one of the two services. Events can go to the wrong broker until then.", Show(View::Processes)),
            Problem::ProcessesCrashing { .. } =>
                ("Read the logs of these processes. Check their memory limits, and that they get time to stop.", Show(View::Processes)),
            Problem::RelayError { .. } =>
                ("Correct what the error names. The relay then publishes the backlog.", Show(View::Processes)),
            Problem::NoRelay { .. } => (
                "Start a process with a relay for this target. If one runs, check that it can write to the database.",
                Show(View::Processes),
            ),
            Problem::ScheduleStalled { .. } => (
                "Correct what the error names, or start a process with this schedule. Its periods are skipped until then.",
                Show(View::Processes),
            ),
            Problem::SubjectUnavailable { .. } => (
                "Correct what the error names. A stream, queue or topic must take this subject, and have room. The relay then publishes the events.",
                Show(View::Messages(M::Blocked, None)),
            ),
            Problem::EventsRefused { .. } => (
                "Correct what the error names. After their last attempt, these events become dead letters.",
                Show(View::Messages(M::Retrying, None)),
            ),
            Problem::Paused { component, error: Some(_), .. } => (
                "Remove the cause of the error, and resume the consumer. Then replay its dead letters.",
                Apply(Action::Resume(component.clone())),
            ),
            Problem::Paused { component, .. } =>
                ("Ask this operator whether the reason is gone. Then resume it.", Apply(Action::Resume(component.clone()))),
            Problem::DeadMessages { .. } | Problem::DeadEvents { .. } => (
                "Look at the causes of the dead letters. Remove a cause, then replay its dead letters.",
                Show(View::DeadLetters(None)),
            ),
            Problem::OutboxLag { .. } => (
                "The relay reports no error. Check that the database can write, and whether events come faster than they are published.",
                Show(View::Processes),
            ),
            Problem::Settings { .. } =>
                ("Change the setting as the error says, and deploy the service.", Show(View::Processes)),
            _ => Self::consumer_remedy(problem),
        }
    }

    /// The same for the problems of a consumer.
    #[rustfmt::skip]
    fn consumer_remedy(problem: &Problem) -> (&'static str, Step) {
        use {MessageState as M, Step::{Apply, Show}};
        let of = |consumer: &String| Component::Consumer(consumer.clone());
        let messages = |state, consumer: &String| Show(View::Messages(state, Some(consumer.clone())));
        match problem {
            Problem::MessagesExpiring { consumer, paused: true, .. } =>
                ("Resume the consumer before then, or raise the stream's `max_age`.", Apply(Action::Resume(of(consumer)))),
            Problem::MessagesExpiring { consumer, .. } =>
                ("Raise the stream's `max_age` before then. Then make the consumer catch up.", Show(View::Consumer(consumer.clone()))),
            Problem::MessagesExpired { consumer, .. } => (
                "The messages cannot be recovered from the stream. Publish them again from their source, and raise the stream's \
                 limits. Then acknowledge the loss.",
                Apply(Action::AcknowledgeLoss(consumer.clone())),
            ),
            Problem::ConsumerFailing { consumer, .. } => (
                "Pause the consumer, so that its messages wait and keep their attempts. Then remove the cause of the error.",
                Apply(Action::Pause(of(consumer))),
            ),
            Problem::ProcessesFailing { .. } => (
                "Compare the version, the configuration and the network of the failing processes with the others. If they differ, stop the failing processes and correct them.",
                Show(View::Processes),
            ),
            Problem::MessageIsolated { message_id, .. } => (
                "Wait for this attempt. If the process crashes again, look for too much memory, `abort` and stack overflows.",
                Show(View::Message((*message_id).into())),
            ),
            Problem::MessagesSkipped { .. } => (
                "Remove the cause of the error. The skipped messages do not come again, so restart the process if its state needs them.",
                Show(View::Processes),
            ),
            Problem::ConsumerError { .. } =>
                ("Correct what the error names. The consumer then continues.", Show(View::Processes)),
            Problem::KeysBlocked { dead_letter: Some(id), .. } => (
                "Replay, discard or release the dead letter. The later messages of its key then continue.",
                Show(View::Message((*id).into())),
            ),
            Problem::KeysBlocked { consumer, .. } => (
                "Replay, discard or release these dead letters. The later messages of their keys then continue.",
                Show(View::DeadLetters(consumer.clone())),
            ),
            Problem::ConsumerInactive { looks_removed: false, .. } =>
                ("Start a process with this consumer. If it does not start, read its log.", Show(View::Processes)),
            Problem::ConsumerInactive { consumer, .. } => (
                "Start a process with this consumer. Only if the consumer was removed from the code, remove it here, too.",
                Apply(Action::RemoveConsumer(consumer.clone())),
            ),
            Problem::HandlerSlow { consumer, .. } => (
                "Check what the handler waits for: another service, or a lock. After its time-out, the message is retried.",
                messages(M::Running, consumer),
            ),
            Problem::MessagesRetrying { consumer, .. } => (
                "Remove the cause of the error, and retry the messages. If a message cannot succeed, dead-letter it.",
                messages(M::Retrying, consumer),
            ),
            Problem::ConsumerLag { consumer, trend: Some(Trend::Shrinking), .. } => (
                "Wait until the backlog is handled. To shorten that, raise the consumer's concurrency, or start more processes.",
                Show(View::Consumer(consumer.clone())),
            ),
            Problem::ConsumerLag { consumer, .. } => (
                "Check whether its handlers are slow or reach their `timeout`, or more messages arrive. Unless it has a `rate_limit`, \
                 raise its concurrency, or start more processes.",
                Show(View::Consumer(consumer.clone())),
            ),
            _ => ("Read the logs of the processes.", Show(View::Processes)),
        }
    }
}
