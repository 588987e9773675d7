//! An operator's first step for each problem.

use outbox_core::{Problem, ProblemKind, store::Component};
use serde::Serialize;

use super::{
    action::{Action, SubjectRemoval},
    messages::MessageState,
    selection::MessageRef,
};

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
#[non_exhaustive]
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
#[non_exhaustive]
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

    /// The texts name no cause. Only the problem's error has one.
    #[rustfmt::skip]
    fn remedy(problem: &Problem) -> (&'static str, Step) {
        use {Component::Consumer, ProblemKind as K, Step::{Apply, Show}};
        let consumer = match problem.component() { Some(Consumer(name)) => Some(name), _ => None };
        let details = Show(consumer.clone().map_or(View::Processes, View::Consumer));
        let messages = |state| Show(View::Messages(state, consumer.clone()));
        if let Some(id) = problem.dead_letter() {
            return ("Replay, discard or release the dead letter. The later messages of its key then continue.", Show(View::Message(id.into())));
        }
        if let (Some(consumer), Some(subject)) = (&consumer, problem.subject()) {
            return ("Its messages become dead letters. Deploy a build with the handler, or remove the subject.", Apply(Action::RemoveSubject(SubjectRemoval::new(consumer, subject))));
        }
        match (problem.kind(), problem.component()) {
            (K::MessagesLost, Some(Consumer(name))) => (
                "Compare the consumer's data with that of the publishers, and publish the missing events again. Then acknowledge the loss.",
                Apply(Action::AcknowledgeLoss(name))),
            (K::DeadLetters, _) => ("Look at the causes of the dead letters. Remove a cause, then replay its dead letters.", Show(View::DeadLetters(consumer))),
            (K::MessagesExpiring, _) => ("Let the consumer handle the messages before then, or raise the stream's `max_age`.", details),
            (K::Schema, _) => ("Check that this is the service's database. If it is, create or update the tables.", Step::Migrate),
            (K::Database | K::Broker | K::Unknown, _) => ("Remove the cause of the error. Until then, this tool cannot see all problems.", Show(View::Overview)),
            (K::DatabaseWait, _) => ("Find out why this session or standby does not continue. The statement continues when the wait ends.", Show(View::Overview)),
            (K::Paused, Some(component)) => ("Resume it when the reason for the pause is gone.", Apply(Action::Resume(component))),
            (K::HandlersFailing, Some(component)) => (
                "If the error stays, remove its cause. A pause keeps the attempts of the messages meanwhile, and stops the consumer in all processes.",
                Apply(Action::Pause(component))),
            (K::Retrying, _) if problem.is_notice() => ("outbox tries again.", messages(MessageState::Retrying)),
            (K::Retrying, _) => ("Remove the cause of the error, and retry the messages. If a message cannot succeed, dead-letter it.", messages(MessageState::Retrying)),
            (K::Settings, _) => ("Change the setting as the error says.", Show(View::Processes)),
            _ if problem.is_notice() => ("No action is needed yet.", details),
            _ if problem.error().is_some() => ("Remove the cause of the error.", Show(View::Processes)),
            (K::NoProcess, Some(Consumer(_))) => ("If its process runs, read its log. Otherwise start one, or remove a consumer that is no longer in the code.", details),
            (K::NoProcess, _) => ("If the process runs, read its log. Otherwise start one.", Show(View::Processes)),
            (K::Behind, _) => ("More work arrives than is done. Compare both rates with the usual ones.", details),
            _ => ("If no other problem has an error, read the logs of the processes.", Show(View::Processes)),
        }
    }
}
