//! This module defines the problems that health reports and overviews name, and the rules that both share.
//!
//! A problem's summary states what was observed, and guesses no cause. Only the problem's error, which a server or a
//! handler has written, names a cause. The rules are pure functions.

mod circumstance;
mod debounce;
mod failure_rate;
mod kind;
pub mod retries;
mod scope;
pub mod stage;
pub mod subjects;
pub(crate) mod tolerance;

use std::{
    fmt,
    time::{Duration, SystemTime},
};

use serde::{Deserialize, Serialize};

use crate::{
    broker::DeadLetterId,
    component::Component,
    message::saga_address::SagaAddress,
    serde_time,
    text::{counted, one_line},
};

pub use self::{
    circumstance::Circumstance,
    kind::{ProblemKind, Severity},
    scope::FailureScope,
};
pub(crate) use self::{
    debounce::Debounce,
    failure_rate::{FailureRate, NextCall},
    scope::{FailedMessage, ScopeTracker},
};

/// An observation that operators should know. A person must act, unless it is a [notice](Self::is_notice).
///
/// As text, a problem is its [summary](Self::summary) and its [error](Self::error). As JSON, it has the fields `code`,
/// `severity`, `summary`, `error`, `component`, `about`, `count`, `dead_letter` and `since`. Only the first three are
/// never `null`. A problem with a [scope](Self::scope) also has the field `scope`, and a problem of a saga has the
/// field `saga`. The field `circumstance` serves outbox's advice, and can change in each version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    #[serde(rename = "code")]
    kind: ProblemKind,
    severity: Severity,
    summary: String,
    error: Option<String>,
    component: Option<Component>,
    /// The detail that distinguishes problems of one kind and component, such as a subject.
    about: Option<String>,
    count: Option<u64>,
    dead_letter: Option<DeadLetterId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    subject: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    scope: Option<FailureScope>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    saga: Option<Box<SagaAddress>>,
    #[serde(default, with = "serde_time")]
    since: Option<SystemTime>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    circumstance: Option<Circumstance>,
}

impl Problem {
    /// Returns the kind of the observation.
    #[must_use]
    pub const fn kind(&self) -> ProblemKind {
        self.kind
    }

    /// Returns the name of the problem's kind for alerts and scripts, such as `no-process`.
    #[must_use]
    pub fn code(&self) -> String {
        self.kind.code()
    }

    /// Returns how urgent the problem is.
    #[must_use]
    pub const fn severity(&self) -> Severity {
        self.severity
    }

    /// Returns whether the problem needs no action yet. `outbox check` does not fail because of a notice.
    #[must_use]
    pub fn is_notice(&self) -> bool {
        self.severity == Severity::Notice
    }

    /// Returns one sentence that describes the problem, without the error. Names are between backticks.
    #[must_use]
    pub fn summary(&self) -> &str {
        &self.summary
    }

    /// Returns the last error of the database, the broker or the handler.
    #[must_use]
    pub fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }

    /// Returns the consumer or relay that has the problem.
    #[must_use]
    pub fn component(&self) -> Option<Component> {
        self.component.clone()
    }

    /// Returns the number of messages that wait, are dead or are lost, if that number is known.
    #[must_use]
    pub const fn count(&self) -> Option<u64> {
        self.count
    }

    /// Returns the dead letter that blocks its ordering key, if that is the problem.
    #[must_use]
    pub const fn dead_letter(&self) -> Option<DeadLetterId> {
        self.dead_letter
    }

    /// Returns the subject, if the problem is that a consumer is subscribed to a subject for which no running process
    /// has a handler, or that no consumer has taken the subject's events.
    #[must_use]
    pub fn subject(&self) -> Option<&str> {
        self.subject.as_deref()
    }

    /// Returns the one ordering key, tenant or process that all failures of the problem share.
    #[must_use]
    pub const fn scope(&self) -> Option<&FailureScope> {
        self.scope.as_ref()
    }

    /// Returns the time at which the problem began, if that time is known.
    #[must_use]
    pub const fn since(&self) -> Option<SystemTime> {
        self.since
    }
}

/// These constructors and setters are for the other crates of outbox.
#[doc(hidden)]
#[allow(
    clippy::return_self_not_must_use,
    clippy::must_use_candidate,
    reason = "internal"
)]
impl Problem {
    pub fn new(kind: ProblemKind, summary: impl AsRef<str>) -> Self {
        Self {
            kind,
            severity: kind.severity(),
            summary: one_line(summary.as_ref(), 1000),
            error: None,
            component: None,
            about: None,
            count: None,
            dead_letter: None,
            subject: None,
            scope: None,
            saga: None,
            since: None,
            circumstance: None,
        }
    }

    pub fn history(summary: impl AsRef<str>) -> Self {
        Self::new(ProblemKind::StreamHistory, summary).began(SystemTime::now())
    }

    pub fn failure(summary: impl AsRef<str>, error: &str) -> Self {
        Self::new(ProblemKind::OperationFailing, summary).with_error(error)
    }

    /// Reports a wrong setting. `error` says what to change.
    pub fn setting(about: &str, error: &str) -> Self {
        Self::new(ProblemKind::Settings, "a setting is wrong")
            .about(about)
            .with_error(error)
    }

    /// Reports that the state of `what` cannot be read.
    pub fn unknown(what: &str, error: &str) -> Self {
        let problem = Self::new(
            ProblemKind::Unknown,
            format!("the state of {what} is unknown"),
        );
        problem.about(what).with_error(error)
    }

    /// Reports that dead letters block `keys` ordering keys. Without a `consumer`, the blocked messages are events of
    /// the outbox.
    pub fn blocked_keys(
        consumer: Option<&str>,
        keys: u64,
        dead_letter: Option<DeadLetterId>,
    ) -> Self {
        let owner = consumer.map_or("the outbox".to_owned(), |name| format!("consumer `{name}`"));
        let summary = match dead_letter {
            Some(id) if keys == 1 => format!("dead letter {id} blocks 1 ordering key of {owner}"),
            _ => format!(
                "dead letters block {} of {owner}",
                counted(keys, "ordering key")
            ),
        };
        let component = consumer.map(|name| Component::Consumer(name.to_owned()));
        Self {
            component,
            dead_letter,
            ..Self::new(ProblemKind::DeadLetters, summary).about("keys")
        }
    }

    /// Reports a paused component as a notice. `by` has the operator's name and reason.
    pub fn paused(component: Component, by: &str) -> Self {
        let summary = format!("{component} is paused by {by}");
        let problem = Self::new(ProblemKind::Paused, summary);
        problem.of(component).notice_if(true)
    }

    pub fn of(mut self, component: Component) -> Self {
        self.component = Some(component);
        self
    }

    pub fn of_consumer(self, name: &str) -> Self {
        self.of(Component::Consumer(name.to_owned()))
    }

    /// Names one saga that has the problem.
    pub fn of_saga(mut self, saga: SagaAddress) -> Self {
        self.saga = Some(Box::new(saga));
        self
    }

    pub fn saga(&self) -> Option<&SagaAddress> {
        self.saga.as_deref()
    }

    pub const fn with_circumstance(mut self, circumstance: Option<Circumstance>) -> Self {
        self.circumstance = circumstance;
        self
    }

    pub const fn circumstance(&self) -> Option<Circumstance> {
        self.circumstance
    }

    pub fn about(mut self, about: &str) -> Self {
        self.about = Some(one_line(about, 300));
        self
    }

    pub fn with_error<'a>(mut self, error: impl Into<Option<&'a str>>) -> Self {
        self.error = error.into().map(|error| one_line(error, 1500));
        self
    }

    pub fn with_count(mut self, count: impl Into<Option<u64>>) -> Self {
        self.count = count.into();
        self
    }

    pub fn began(mut self, since: impl Into<Option<SystemTime>>) -> Self {
        self.since = since.into();
        self
    }

    pub fn lasting(self, time: Duration) -> Self {
        self.began(SystemTime::now().checked_sub(time))
    }

    /// Makes the problem a notice if the condition holds. Otherwise the problem gets the severity of its kind.
    #[expect(
        clippy::fn_params_excessive_bools,
        reason = "the method's name says what the condition means"
    )]
    pub fn notice_if(mut self, is_notice: bool) -> Self {
        self.severity = if is_notice {
            Severity::Notice
        } else {
            self.kind.severity()
        };
        self
    }

    /// Replaces what the failures share, also at the end of the summary.
    pub fn with_scope(mut self, scope: Option<FailureScope>) -> Self {
        let ending = |scope: Option<&FailureScope>| {
            scope.map_or_else(String::new, |scope| format!(", all {scope}"))
        };
        let observation = self
            .summary
            .strip_suffix(&ending(self.scope()))
            .unwrap_or(&self.summary);
        self.summary = format!("{observation}{}", ending(scope.as_ref()));
        self.scope = scope;
        self
    }

    /// Names the processes that report the problem.
    pub fn seen_in(mut self, processes: &str) -> Self {
        self.summary += &format!(" ({})", one_line(processes, 300));
        self
    }

    /// Returns whether `self` and `other` report the same problem. Their counts and errors can differ.
    pub fn is_same(&self, other: &Self) -> bool {
        (self.kind, &self.component, &self.about) == (other.kind, &other.component, &other.about)
    }

    /// Sorts the problems so that a cause comes before its consequences, and removes duplicates. Notices come last. Of
    /// several reports of one problem, the first in this order stays.
    pub fn rank(mut problems: Vec<Self>) -> Vec<Self> {
        problems.sort_by_key(|problem| {
            // A saga stalls because one of its messages does, so its problem follows those of the messages.
            let is_of_saga = problem.saga.is_some();
            (
                problem.is_notice(),
                is_of_saga,
                problem.kind,
                problem.dead_letter.is_none(),
            )
        });
        let mut ranked: Vec<Self> = Vec::new();
        for problem in problems {
            if !ranked.iter().any(|kept| kept.is_same(&problem)) {
                ranked.push(problem);
            }
        }
        ranked
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.summary)?;
        self.error().map_or(Ok(()), |error| write!(f, ": {error}"))
    }
}

#[cfg(test)]
mod tests {
    use super::{ProblemKind::*, *};

    #[test]
    fn losses_and_outages_rank_before_dead_letters_and_notices_last() {
        let found = [
            (OperationFailing, true),
            (Stalled, true),
            (Stalled, false),
            (DeadLetters, false),
            (MessagesLost, false),
        ];
        let ranked = Problem::rank(
            found
                .map(|(kind, notice)| Problem::new(kind, "").notice_if(notice))
                .into(),
        );
        let kinds: Vec<_> = ranked.iter().map(Problem::kind).collect();
        assert_eq!(
            kinds,
            [MessagesLost, Stalled, DeadLetters, OperationFailing]
        );
    }
}
