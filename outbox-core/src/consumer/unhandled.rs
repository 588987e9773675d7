//! Messages for which this build has no handler.
//!
//! Such a message waits while a process with the handler was alive in the last minute. Then it becomes a dead letter, which a
//! process with the handler replays. Heartbeats decide only between these two steps, and both can be undone. The subscription
//! stays until an operator removes the subject.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::time::Instant;

use super::{classify::Failure, decide::FailureClass, in_flight::Attempt, shared::Shared};
use crate::{
    broker::DeadReason,
    message::{envelope::Envelope, subject::matches},
    policy::Backoff,
    store::{ConsumerDescription, Process, RuntimeStore},
    text::one_line,
};

/// The delay before another process gets the message.
const REDELIVERY: Backoff =
    Backoff::exponential(Duration::from_millis(100), Duration::from_secs(5));

/// A list of processes of this age can let a message wait.
const RECENT: Duration = Duration::from_secs(1);

/// Where the handler of a message is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Whereabouts {
    /// Another process has it, or may only be restarting. The message returns after this delay.
    Elsewhere(Duration),
    /// A process had it, and has ended.
    Gone,
    /// A process had it, and another consumer has the same function.
    Moved,
    /// No known process has had it.
    Unknown,
}

impl<S: RuntimeStore> Shared<S> {
    /// Looks for the handler of a message in the other processes. `None` if the runtime stops.
    pub(super) async fn find_handler(&self, attempt: &Attempt<'_>) -> Option<Whereabouts> {
        let now = Instant::now();
        let recent = self
            .processes_since(now.checked_sub(RECENT).unwrap_or(now))
            .await?;
        let mut found = self.whereabouts(attempt, &recent);
        // A process registers before it subscribes. So a list from after the delivery has the process that has asked for the message.
        if !matches!(found, Whereabouts::Elsewhere(_)) {
            found = self.whereabouts(attempt, &self.processes_since(now).await?);
        }
        Some(match found {
            Whereabouts::Elsewhere(delay) => Whereabouts::Elsewhere(self.unhandled.paced(delay)),
            other => other,
        })
    }

    /// The service's processes, from a query that has begun at or after `time`. Concurrent deliveries share the query.
    async fn processes_since(&self, time: Instant) -> Option<Arc<[Process]>> {
        let mut known = self.unhandled.processes.lock().await;
        if known.as_ref().is_none_or(|(began, _)| *began < time) {
            let began = Instant::now();
            let mut all = self.until_database_works(|| self.store.processes()).await?;
            all.retain(|process| process.service == *self.service_name);
            *known = Some((began, all.into()));
        }
        known.as_ref().map(|(_, processes)| Arc::clone(processes))
    }

    fn whereabouts(&self, attempt: &Attempt<'_>, processes: &[Process]) -> Whereabouts {
        let envelope = &attempt.message.envelope;
        let is_excluded = self.settings.excludes(&envelope.subject);
        let has_handler = |process: &&Process| {
            process.consumer(&self.settings.name).is_some_and(|it| {
                it.takes(&envelope.event_type, &envelope.subject)
                    && (!is_excluded || is_among(&it.subjects, &envelope.subject))
            })
        };
        let with_handler = processes.iter().filter(has_handler);
        if with_handler.clone().any(Process::is_live) {
            return Whereabouts::Elsewhere(REDELIVERY.delay(attempt.flight.deliveries()));
        }
        let Some(silence) = with_handler.map(|it| it.heartbeat_age).min() else {
            return Whereabouts::Unknown;
        };
        // No process can send a heartbeat while the database is down.
        let silence = silence.min(self.database.uptime());
        match self.unhandled.patience.checked_sub(silence) {
            // The longer the process has been away, the less likely it returns in a moment.
            Some(left) if !left.is_zero() => {
                Whereabouts::Elsewhere(left.min(silence / 2).max(REDELIVERY.base(1)))
            }
            _ if has_moved(&self.settings.name, envelope, processes) => Whereabouts::Moved,
            _ => Whereabouts::Gone,
        }
    }

    /// Settles a message whose handler no process has.
    pub(super) async fn settle_unhandled(&self, attempt: &Attempt<'_>, handler: Whereabouts) {
        let name = &self.settings.name;
        let envelope = &attempt.message.envelope;
        let subject = one_line(&envelope.subject, 200);
        let (reason, error) = if self.settings.excludes(&envelope.subject) {
            let error = format!(
                "the `subjects` of consumer `{name}` leave out `{subject}`; discard the message, or add a filter and replay it"
            );
            (DeadReason::SubjectExcluded, error)
        } else if handler == Whereabouts::Moved {
            let error = format!(
                "the handler for `{subject}` has moved from consumer `{name}` to another one; replay the message only if that \
                 consumer has not handled it"
            );
            (DeadReason::HandlerMoved, error)
        } else if handler == Whereabouts::Gone
            || !is_among(&self.settings.subjects, &envelope.subject)
        {
            let error = format!(
                "no running build of consumer `{name}` has a handler for `{subject}`; a build with the handler replays the \
                 message. If the handler will not return, discard the message; `outbox check` names the command that removes the subject"
            );
            (DeadReason::HandlerRemoved, error)
        } else {
            let failure = self.unknown_type(&envelope.event_type);
            return self.fail(attempt, &failure, Duration::ZERO).await;
        };
        let key = Some(attempt.message.key);
        self.dead_letter(attempt.flight, key, reason, error, attempt.log.clone())
            .await;
    }

    /// The failure of a message on a subject of this build, with a type that it does not know.
    fn unknown_type(&self, event_type: &str) -> Failure {
        let name = &self.settings.name;
        if event_type.is_empty() {
            return Failure {
                class: FailureClass::Fatal(DeadReason::Undecodable),
                text: format!(
                    "the message has no `ce-specversion` header, so it is not a CloudEvent; to handle such messages, give \
                     consumer `{name}` a handler that takes `Json` or `Bytes` and names their `subject`"
                ),
            };
        }
        let handlers = self.settings.handlers.values();
        let routes: Vec<_> = handlers.map(|it| it.route.to_string()).collect();
        Failure {
            class: FailureClass::Unsupported(DeadReason::UnknownType),
            text: format!(
                "no handler of consumer `{name}` takes events of type `{}`; it takes {routes:?}",
                one_line(event_type, 200)
            ),
        }
    }
}

/// Whether the function that has taken this message in `consumer` is in another consumer of another build.
fn has_moved(consumer: &str, envelope: &Envelope<Bytes>, processes: &[Process]) -> bool {
    let own_function = |process: &Process| function(process.consumer(consumer)?, envelope);
    let Some(moved) = processes.iter().rev().find_map(own_function) else {
        return false;
    };
    let consumers_with_function = |builds: &[&Process]| {
        let all = builds.iter().flat_map(|it| &it.description.consumers);
        let found = all.filter(|it| function(it, envelope).as_ref() == Some(&moved));
        BTreeSet::from_iter(found.map(|it| it.name.clone()))
    };
    let (before, after): (Vec<_>, Vec<_>) =
        processes.iter().partition(|it| own_function(it).is_some());
    // Two consumers that had the function in one build are independent of each other.
    !consumers_with_function(&after).is_subset(&consumers_with_function(&before))
}

/// The name of the consumer's function for a message, without its module.
fn function(consumer: &ConsumerDescription, envelope: &Envelope<Bytes>) -> Option<String> {
    let mut handlers = consumer.handlers.iter();
    let handler = handlers.find(|it| it.route().takes(&envelope.event_type, &envelope.subject))?;
    handler.name.rsplit("::").next().map(str::to_owned)
}

fn is_among(filters: &[String], subject: &str) -> bool {
    filters.iter().any(|filter| matches(filter, subject))
}
