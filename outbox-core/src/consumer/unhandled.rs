//! This module decides about messages for which this process has no handler. Other processes of the service can run
//! another *build*, which is an older or newer version of the program, and can have the handler.
//!
//! Such a message waits while a process with the handler was alive in the last minute. Then the message becomes a dead
//! letter, which a process with the handler replays.
//!
//! A missing heartbeat does not prove that a handler is gone. So it causes only the wait and the dead letter, which can
//! both be undone. The consumer stays subscribed to the subject until an operator removes it.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;

use super::{
    classify::AttemptFailure,
    decide::FailureClass,
    in_flight::Attempt,
    running_consumer::RunningConsumer,
    settlement::{Admission, LetterCause, Settlement},
};
use crate::{
    broker::DeadReason,
    message::subject::matches,
    policy::Backoff,
    store::{Process, RuntimeStore},
    text::one_line,
};

/// The delay before another process gets the message.
const REDELIVERY: Backoff =
    Backoff::exponential(Duration::from_millis(100), Duration::from_secs(5));

/// A cached list of the service's processes is used up to this age to decide that a message waits. Before a message
/// becomes a dead letter, the list is read again.
const RECENT: Duration = Duration::from_secs(1);

/// Where the handler of a message is, if this process does not have it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HandlerLocation {
    /// Another process has the handler, or may only be restarting. The message is redelivered after this delay.
    Elsewhere(Duration),
    /// No running process has the handler.
    Missing(MissingHandler),
}

/// Why no running process has the handler of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MissingHandler {
    /// The processes that had the handler have ended.
    Removed,
    /// No known process has had the handler.
    Unknown,
}

impl<S: RuntimeStore> RunningConsumer<S> {
    /// Searches the other processes for the handler of a message. Returns `None` if the runtime stops first.
    pub(super) async fn locate_handler(&self, attempt: &Attempt<'_>) -> Option<HandlerLocation> {
        let now = Instant::now();
        let recent = self
            .processes_since(now.checked_sub(RECENT).unwrap_or(now))
            .await?;
        let mut location = self.location_among(attempt, &recent);
        // Before the message becomes a dead letter, the processes are read again. A new process with the handler can
        // have subscribed to the subject a moment ago. A process registers before it subscribes, so a list that is read
        // after the delivery includes that process.
        if let HandlerLocation::Missing(_) = location {
            location = self.location_among(attempt, &self.processes_since(now).await?);
        }
        Some(match location {
            HandlerLocation::Elsewhere(delay) => {
                HandlerLocation::Elsewhere(self.unhandled.paced(delay))
            }
            HandlerLocation::Missing(_) => location,
        })
    }

    /// Returns the service's processes, from a query that began at or after `time`.
    async fn processes_since(&self, time: Instant) -> Option<Arc<[Process]>> {
        let snapshot = self
            .until_database_works(|| self.processes.since(time))
            .await?;
        Some(snapshot.processes)
    }

    /// Returns whether a live process has the handler of a message. Returns `None` if the runtime stops first.
    pub(super) async fn has_live_handler(&self, attempt: &Attempt<'_>) -> Option<bool> {
        let now = Instant::now();
        let recent = self
            .processes_since(now.checked_sub(RECENT).unwrap_or(now))
            .await?;
        Some(
            recent
                .iter()
                .any(|process| process.is_live() && self.has_handler(process, attempt)),
        )
    }

    fn has_handler(&self, process: &Process, attempt: &Attempt<'_>) -> bool {
        let envelope = &attempt.message.envelope;
        process
            .consumer(&self.settings.name)
            .is_some_and(|consumer| {
                consumer.takes(&envelope.event_type, &envelope.subject)
                    && (!self.settings.excludes(&envelope.subject)
                        || is_among(&consumer.subjects, &envelope.subject))
            })
    }

    fn location_among(&self, attempt: &Attempt<'_>, processes: &[Process]) -> HandlerLocation {
        let with_handler = processes
            .iter()
            .filter(|process| self.has_handler(process, attempt));
        if with_handler.clone().any(Process::is_live) {
            return HandlerLocation::Elsewhere(REDELIVERY.delay(attempt.in_flight.deliveries()));
        }
        let Some(heartbeat_age) = with_handler.map(|process| process.heartbeat_age).min() else {
            return HandlerLocation::Missing(MissingHandler::Unknown);
        };
        // No process can send a heartbeat while the database is down, so the time of an outage does not count.
        let silence = heartbeat_age.min(self.database.uptime());
        match self.unhandled.patience.checked_sub(silence) {
            // The delay grows with the time since the last heartbeat: a process that has been away for long is unlikely
            // to return in a moment.
            Some(left) if !left.is_zero() => {
                HandlerLocation::Elsewhere(left.min(silence / 2).max(REDELIVERY.base(1)))
            }
            _ => HandlerLocation::Missing(MissingHandler::Removed),
        }
    }

    /// Decides about a message whose handler no running process has. The result is never `Run`.
    pub(super) fn refuse_unhandled<T>(
        &self,
        attempt: &Attempt<'_>,
        missing: MissingHandler,
    ) -> Admission<T> {
        let name = &self.settings.name;
        let envelope = &attempt.message.envelope;
        let subject = one_line(&envelope.subject, 200);
        let dead_letter = |reason, error| {
            Admission::Settle(Settlement::DeadLetter(LetterCause::new(
                reason,
                error,
                &attempt.log,
            )))
        };
        if self.settings.excludes(&envelope.subject) {
            let error = format!(
                "the `subjects` of consumer `{name}` leave out `{subject}`; discard the message, or add a filter and \
                 replay it"
            );
            dead_letter(DeadReason::SubjectExcluded, error)
        } else if missing == MissingHandler::Removed
            || !is_among(&self.settings.subjects, &envelope.subject)
        {
            let error = format!(
                "no running build of consumer `{name}` has a handler for `{subject}`; a build with the handler replays \
                 the message. If the handler will not return, discard the message; `outbox check` names the command \
                 that removes the subject"
            );
            dead_letter(DeadReason::HandlerRemoved, error)
        } else {
            Admission::Fail(self.unknown_type(&envelope.event_type))
        }
    }

    /// Returns the failure of a message whose subject this process subscribes to, and whose type none of its handlers
    /// takes.
    fn unknown_type(&self, event_type: &str) -> AttemptFailure {
        let name = &self.settings.name;
        if event_type.is_empty() {
            return AttemptFailure {
                class: FailureClass::Fatal(DeadReason::Undecodable),
                text: format!(
                    "the message has no `ce-specversion` header, so it is not a CloudEvent; to handle such messages, give \
                     consumer `{name}` a handler that takes `Json` or `Bytes` and names their `subject`"
                ),
            };
        }
        let handlers = self.settings.handlers.values();
        let routes: Vec<_> = handlers
            .map(|handler| handler.info.route.to_string())
            .collect();
        AttemptFailure {
            class: FailureClass::Unsupported(DeadReason::UnknownType),
            text: format!(
                "no handler of consumer `{name}` takes events of type `{}`; it takes {routes:?}",
                one_line(event_type, 200)
            ),
        }
    }
}

fn is_among(filters: &[String], subject: &str) -> bool {
    filters.iter().any(|filter| matches(filter, subject))
}
