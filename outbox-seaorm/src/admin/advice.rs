//! Recommends an operator's first step for each problem.

use outbox_core::{FailureScope, Problem, ProblemKind, internal::Circumstance, store::Component};
use serde::Serialize;

use super::{
    action::{Action, SubjectRemoval},
    selection::MessageRef,
};
use crate::job::MessageState;

/// The advice on what an operator should do first about a [`Problem`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Advice {
    /// The instructions for the operator, and their effect. Names are between backticks.
    pub text: String,
    /// The step that follows the instructions. The command `outbox` prints a command line for the step, and the
    /// dashboard shows a button.
    pub step: Step,
}

/// A step that an operator takes with the command `outbox` or in the dashboard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
#[expect(
    clippy::large_enum_variant,
    reason = "a box would make each caller's pattern harder to write"
)]
pub enum Step {
    /// The operator applies this action.
    Apply(Action),
    /// The operator opens this view for details.
    Show(View),
    /// The operator creates or updates the tables.
    Migrate,
}

/// A listing of the command `outbox`, or a page of the dashboard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum View {
    /// The overview of the service, which shows whether the problem still exists.
    Overview,
    /// The processes, with their hosts and errors.
    Processes,
    /// The backlog and limits of a consumer.
    Consumer(String),
    /// The causes of the dead letters of one consumer, or of all dead letters.
    DeadLetters(Option<String>),
    /// The messages in a state, of one consumer or of the whole service.
    Messages(MessageState, Option<String>),
    /// The history of a message.
    Message(MessageRef),
    /// A saga with its deadlines, steps and messages.
    #[cfg(feature = "sagas")]
    #[cfg_attr(docsrs, doc(cfg(feature = "sagas")))]
    SagaDetails(super::saga_ref::SagaRef),
}

impl Advice {
    /// Returns the first step for `problem`.
    #[must_use]
    pub fn of(problem: &Problem) -> Self {
        // The advice never says what has caused the problem, because a guessed cause can mislead. The operator finds
        // the cause in the problem's error.
        if let Some(id) = problem.dead_letter() {
            return Self::show(
                "Replay, discard or release the dead letter. The later messages of its key then continue. A replay runs \
                 before them, so remove its cause first. After a release, it would run after them.",
                View::Message(id.into()),
            );
        }
        #[cfg(feature = "sagas")]
        if let Some(saga) = problem.saga() {
            return Self::show(
                "Trace the message that the saga waits for. Retry or replay that message, and restore it first if it was \
                 discarded or cancelled. Erase the saga only if it cannot continue.",
                View::SagaDetails(super::saga_ref::SagaRef::new(&saga.name, &saga.key)),
            );
        }
        let consumer = match problem.component() {
            Some(Component::Consumer(name)) => Some(name),
            _ => None,
        };
        if let (Some(consumer), Some(Circumstance::Moved)) = (&consumer, problem.circumstance()) {
            let finish = match problem.subject() {
                Some(subject) => Action::RemoveSubject(SubjectRemoval::new(consumer, subject)),
                None => Action::RemoveConsumer(consumer.clone()),
            };
            return Self::apply(
                "Finish the move when you no longer need the other build.",
                finish,
            );
        }
        if let (Some(consumer), Some(subject)) = (&consumer, problem.subject()) {
            let mut removal = SubjectRemoval::new(consumer, subject);
            removal.discard = true;
            return Self::apply(
                "Its messages become dead letters, which block their keys in an ordered consumer. Deploy a build with \
                 the handler, which replays them. If the handler will not return, remove the subject and discard them.",
                Action::RemoveSubject(removal),
            );
        }
        let details = consumer.clone().map_or(View::Processes, View::Consumer);
        Self::for_circumstance(problem, consumer.clone(), details.clone())
            .or_else(|| Self::for_kind(problem, consumer, details.clone()))
            .unwrap_or_else(|| Self::fallback(problem, details))
    }

    /// Returns the advice for a problem whose kind's usual remedy would do harm, or would not help.
    fn for_circumstance(
        problem: &Problem,
        consumer: Option<String>,
        details: View,
    ) -> Option<Self> {
        Some(match problem.circumstance()? {
            Circumstance::AnnouncedLetter => Self::show(
                "Look at the dead letters, and correct their causes. The latest letter was announced, so a saga may have \
                 compensated, or a caller has got the failure. Discard such letters, unless their work is still wanted.",
                View::DeadLetters(consumer),
            ),
            Circumstance::LockContention if !problem.is_notice() => Self::show(
                "If this consumer's handlers wait for each other's locks, more processes or concurrency do not help. Let a \
                 handler do its slow work before it locks the rows.",
                details,
            ),
            Circumstance::UnreadEvents => Self::apply(
                "The events are kept. Deploy a consumer with their handler, which then gets them. If they need no consumer, \
                 add `may_go_unread = true` to their `#[event(..)]`, and accept the subject as unread.",
                Action::AcceptUnread(problem.subject()?.to_owned()),
            ),
            Circumstance::Loop => Self::show(
                "If handlers answer each other's events by mistake, pause the consumer, and deploy a handler that ends the \
                 loop. If the chain is intended, publish one of its events with a delay, which starts the count again.",
                details,
            ),
            _ => return None,
        })
    }

    /// Returns the advice for the kinds of problems that have a specific remedy.
    fn for_kind(problem: &Problem, consumer: Option<String>, details: View) -> Option<Self> {
        use ProblemKind as K;
        Some(match (problem.kind(), problem.component()) {
            (K::MessagesLost, Some(Component::Consumer(name))) => Self::apply(
                "Compare the consumer's data with that of the publishers, and publish the missing events again. \
                 Then acknowledge the loss.",
                Action::AcknowledgeLoss(name),
            ),
            (K::DeadLetters, _) => Self::show(
                "Look at the causes of the dead letters. Remove a cause, then replay its dead letters.",
                View::DeadLetters(consumer),
            ),
            (K::MessagesExpiring, _) => Self::show(
                "Let the consumer handle the messages before then, or raise the stream's `max_age`.",
                details,
            ),
            (K::Schema, _) => Self::new(
                "Check that this is the service's database. If it is, create or update the tables.",
                Step::Migrate,
            ),
            (K::Database | K::Broker | K::Unknown, _) => Self::show(
                "Remove the cause of the error. Until then, this tool cannot see all problems.",
                View::Overview,
            ),
            (K::DatabaseWait, _) => Self::show(
                "Find out why this session or standby does not continue. The statement continues when the wait ends.",
                View::Overview,
            ),
            (K::Paused, Some(component)) => Self::apply(
                "Resume it when the reason for the pause is gone.",
                Action::Resume(component),
            ),
            (K::HandlersFailing, Some(component)) => {
                Self::for_failing_handlers(problem, component, details)
            }
            (K::Retrying, _) if problem.is_notice() => Self::show(
                "outbox tries again.",
                View::Messages(MessageState::Retrying, consumer),
            ),
            (K::Retrying, _) => Self::show(
                "Remove the cause of the error, and retry the messages. If a message cannot succeed, dead-letter it.",
                View::Messages(MessageState::Retrying, consumer),
            ),
            // The error names the limit that holds the backlog back.
            (K::Behind, Some(Component::Consumer(_)))
                if problem.error().is_some() && !problem.is_notice() =>
            {
                Self::show(
                    "This limit holds across processes, so more processes do not help. Check the limit, and the key or tenant \
                 that the publisher sets.",
                    details,
                )
            }
            (K::Settings, _) => {
                Self::show("Change the setting as the error says.", View::Processes)
            }
            _ => return None,
        })
    }

    /// Recommends a pause only if the failures have nothing in common, because a pause also stops the healthy keys,
    /// tenants and processes. `details` is the view of the consumer, which lists its latest failures.
    fn for_failing_handlers(problem: &Problem, consumer: Component, details: View) -> Self {
        match problem.scope() {
            Some(FailureScope::Key(key)) => Self::show(
                &format!(
                    "Only messages with key `{key}` have failed. Look at their error, and at the data of this key."
                ),
                details,
            ),
            Some(FailureScope::Tenant(tenant)) => Self::show(
                &format!(
                    "Only messages of tenant `{tenant}` have failed. Look at their error, and at the data and \
                     settings of this tenant."
                ),
                details,
            ),
            Some(FailureScope::Process(host)) => Self::show(
                &format!(
                    "Only `{host}` reports this. Compare its settings and version with those of the other processes, \
                     or stop it. The other processes then take its messages."
                ),
                View::Processes,
            ),
            _ if problem.circumstance() == Some(Circumstance::ToleratedFailures) => Self::show(
                "This consumer expects single failures. Look at the errors of the failed messages, and remove a cause \
                 that they share.",
                details,
            ),
            _ if problem.circumstance() == Some(Circumstance::PartialFailure) => Self::show(
                "Other messages succeed, and a pause would stop them, too. Trace a failed message to see what sets it \
                 apart, and remove the cause of its error.",
                details,
            ),
            _ => Self::apply(
                "If the error stays, remove its cause. A pause keeps the attempts of the messages meanwhile, \
                 and stops the consumer in all processes.",
                Action::Pause(consumer),
            ),
        }
    }

    /// Returns the advice for a problem without a specific remedy. `details` is the view of the problem's consumer, or
    /// the view of the processes if the problem has no consumer.
    fn fallback(problem: &Problem, details: View) -> Self {
        if problem.is_notice() {
            return Self::show("This alone needs no action yet.", details);
        }
        if problem.error().is_some() {
            return Self::show("Remove the cause of the error.", View::Processes);
        }
        match (problem.kind(), problem.component()) {
            (ProblemKind::NoProcess, Some(Component::Consumer(_))) => Self::show(
                "If its process runs, read its log. Otherwise start one, or roll back the deploy that has left it out. \
                 Remove the consumer only if nobody needs its messages.",
                details,
            ),
            (ProblemKind::NoProcess, _) => Self::show(
                "If the process runs, read its log. Otherwise start one.",
                View::Processes,
            ),
            (ProblemKind::StreamHistory, _) => Self::show(
                "No action is needed, unless a new consumer needs the events that its stream no longer has. The notice \
                 ends after an hour.",
                View::Processes,
            ),
            (ProblemKind::Behind, _) => Self::for_backlog(problem, details),
            _ => Self::show(
                "If no other problem has an error, read the logs of the processes.",
                View::Processes,
            ),
        }
    }

    fn for_backlog(problem: &Problem, details: View) -> Self {
        let mut advice = Self::show(
            "More work arrives than is done. If the work fails or has become slower, remove that cause. \
             If only the traffic has grown, raise the concurrency, or add processes.",
            details,
        );
        let is_of_consumer = matches!(problem.component(), Some(Component::Consumer(_)));
        if is_of_consumer && problem.circumstance() != Some(Circumstance::NoSharedTransactions) {
            advice.text.push_str(
                " If the handlers are short, and each takes one event and the transaction, \
                 let them share transactions with `messages_per_transaction`.",
            );
        }
        advice
    }

    fn new(text: &str, step: Step) -> Self {
        Self {
            text: text.to_owned(),
            step,
        }
    }

    fn apply(text: &str, action: Action) -> Self {
        Self::new(text, Step::Apply(action))
    }

    fn show(text: &str, view: View) -> Self {
        Self::new(text, Step::Show(view))
    }
}
