//! Messages for which this build has no handler: another build has one, or the handler was removed.

use std::time::Duration;

use super::{classify::Failure, decide::FailureClass, in_flight::Attempt, shared::Shared};
use crate::{
    broker::{BrokerErrorKind, DeadReason},
    message::{envelope::Envelope, subject::matches},
    policy::Backoff,
    store::{Process, RuntimeStore},
    telemetry::Chain,
    text::one_line,
};

/// The delay before another process gets the message.
const REDELIVERY: Backoff =
    Backoff::exponential(Duration::from_millis(100), Duration::from_secs(5));
/// A newer build keeps its subjects for so long after its last heartbeat, because it may only be restarting.
const NEWER_BUILD: Duration = Duration::from_mins(10);

impl<S: RuntimeStore> Shared<S> {
    /// Settles a message that has no handler here.
    ///
    /// If the handler was removed, the message becomes a dead letter. So a rollback at the same moment cannot lose it.
    pub(super) async fn settle_unhandled(&self, attempt: &Attempt<'_>) {
        let (name, flight) = (&*self.settings.name, attempt.flight);
        let Envelope {
            event_type,
            subject,
            ..
        } = &*attempt.message.envelope;
        let delay = REDELIVERY.delay(flight.deliveries());
        let Some(processes) = self.until_database_works(|| self.store.processes()).await else {
            return self.nak(flight, Duration::ZERO).await;
        };
        let own = processes
            .iter()
            .filter(|it| it.service == *self.service_name);
        let is_excluded = self.settings.excludes(subject);
        let has_handler = |process: &Process| {
            process.consumer(name).is_some_and(|it| {
                it.handlers
                    .iter()
                    .any(|handler| handler.route().takes(event_type, subject))
                    && (!is_excluded || it.subjects.iter().any(|filter| matches(filter, subject)))
            })
        };
        if own.clone().any(|it| it.is_live() && has_handler(it)) {
            return self.nak(flight, delay).await;
        }
        let shown = one_line(subject, 200);
        let reason = if is_excluded {
            format!(
                "the `subjects` of consumer `{name}` leave out `{shown}`; discard the message, or add a filter and replay it"
            )
        } else {
            format!(
                "consumer `{name}` no longer has a handler for the subject `{shown}`; discard the message, or add a handler and replay it"
            )
        };
        // An operator has asked for a replayed message, so it waits for a deploy.
        if !attempt.message.replayed {
            let mut spec = self.settings.spec();
            let mut is_newer = false;
            for process in own {
                if process.is_live() || is_newer && process.heartbeat_age < NEWER_BUILD {
                    let theirs = process
                        .consumer(name)
                        .into_iter()
                        .flat_map(|it| &it.subjects);
                    spec.subjects.extend(theirs.cloned());
                }
                is_newer |= process.id == self.process;
            }
            match self.store.unsubscribe(&self.broker, &spec, subject).await {
                Ok(true) => {
                    let (key, log) = (Some(attempt.message.key), attempt.log.clone());
                    return self
                        .dead_letter(flight, key, DeadReason::HandlerRemoved, reason, log)
                        .await;
                }
                Ok(false) => {}
                Err(error) if error.kind() == BrokerErrorKind::Unavailable => {
                    return self.nak(flight, delay).await;
                }
                Err(error) => {
                    tracing::warn!(consumer = name, error = %Chain(&error), "the subject of a removed handler could not be unsubscribed");
                }
            }
        }
        let routes: Vec<_> = self
            .settings
            .handlers
            .values()
            .map(|it| it.route.to_string())
            .collect();
        let failure = if is_excluded {
            Failure {
                class: FailureClass::Unsupported(DeadReason::HandlerRemoved),
                text: reason,
            }
        } else if event_type.is_empty() {
            Failure {
                class: FailureClass::Fatal(DeadReason::Undecodable),
                text: format!(
                    "the message has no `ce-specversion` header, so it is not a CloudEvent; to handle such messages, give \
                     consumer `{name}` a handler that takes `Json` or `Bytes` and names their `subject`"
                ),
            }
        } else {
            Failure {
                class: FailureClass::Unsupported(DeadReason::UnknownType),
                text: format!(
                    "no handler of consumer `{name}` takes events of type `{}`; it takes {routes:?}",
                    one_line(event_type, 200)
                ),
            }
        };
        self.fail(attempt, &failure, Duration::ZERO).await;
    }
}
