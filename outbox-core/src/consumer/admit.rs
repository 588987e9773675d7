//! The steps before a handler runs: group the messages, read the attempt log, and record the start.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use uuid::Uuid;

use super::{
    decide::{exhausted, is_isolated},
    in_flight::{Attempt, InFlight, OpenStart},
    overlap::exclusive_schedule,
    settings::{HandlerSettings, Settings},
    shared::Shared,
    unhandled::Whereabouts,
};
use crate::{
    broker::DeadReason,
    error::DecodeError,
    handler::Message,
    message::{envelope::Envelope, foreign, wire},
    middleware::InboxMode,
    policy::Backoff,
    store::{AttemptLog, AttemptStart, OperatorRequest, RuntimeStore},
};

/// The delay while another handler keeps a message from running.
pub(super) const BLOCKED: Backoff =
    Backoff::exponential(Duration::from_secs(1), Duration::from_secs(30));

/// Later deliveries run alone, because one message can be the cause of each delay of its batch.
const GROUPED_DELIVERIES: u64 = 5;

pub(super) fn decode<'a>(
    settings: &Settings,
    flight: &'a InFlight,
) -> Result<Attempt<'a>, DecodeError> {
    let delivered = &flight.delivered;
    let mut envelope = wire::incoming(&delivered.message, delivered.origin.stored_at)?;
    if let Some(handler) = settings.handler(&envelope) {
        if envelope.event_type.is_empty()
            && handler.id.is_none()
            && wire::header(&delivered.message, wire::NO_ID).is_some()
        {
            return Err(DecodeError::headers(format!(
                "the message has no id, so a copy could have a second effect: let its publisher set a message id, or give handler \
                 `{}` an `id` function and replay the message",
                handler.name
            )));
        }
        apply_functions(handler, &mut envelope)?;
    }
    let mut message = Message::new(envelope, delivered.origin.clone());
    message.deliveries = delivered.deliveries;
    if let Some(replay) = delivered.replay {
        message.replayed = true;
        message.key = message.key.as_original(replay.fingerprint);
        message.may_reuse_id = replay.reason == DeadReason::ReusedId;
    }
    Ok(Attempt {
        flight,
        message,
        log: AttemptLog::default(),
        regroups: false,
    })
}

/// Gives a message the id and the key that the handler's functions return. A payload that cannot be decoded keeps both, and fails
/// in the handler.
fn apply_functions(
    handler: &HandlerSettings,
    envelope: &mut Envelope<Bytes>,
) -> Result<(), DecodeError> {
    let call = |option: &str, function: Option<_>| {
        let result = function.map_or(Ok(None), |function| foreign::call(function, envelope));
        result.map_err(|why| {
            DecodeError::headers(format!(
                "the `{option}` function of handler `{}` {why}",
                handler.name
            ))
        })
    };
    let (id, key) = (call("id", handler.id)?, call("key", handler.key)?);
    match id {
        Some(id) if envelope.event_type.is_empty() => {
            envelope.id = wire::message_id(&envelope.source, &id);
            envelope.correlation_id = envelope.id.to_string();
        }
        // The source of a CloudEvent is not its subject, so the id includes the subject.
        Some(id) => {
            envelope.id = wire::message_id(&envelope.source, &format!("{} {id}", envelope.subject))
        }
        None => {}
    }
    envelope.key = key.or(envelope.key.take());
    Ok(())
}

/// Adds a message to the group that it can run with, or to a new one.
pub(super) fn join_group<'a>(
    settings: &Settings,
    groups: &mut Vec<Vec<Attempt<'a>>>,
    attempt: Attempt<'a>,
) {
    let handler = |it: &Attempt<'_>| {
        settings
            .handler(&it.message.envelope)
            .filter(|_| (it.is_first() || it.regroups) && exclusive_schedule(it).is_none())
    };
    let own = handler(&attempt)
        .filter(|handler| handler.takes_groups)
        .map(|handler| handler.route);
    let fits = |other: &Attempt<'_>| handler(other).map(|handler| handler.route) == own;
    match groups
        .iter_mut()
        .find(|group| own.is_some() && group.first().is_some_and(fits))
    {
        Some(group) => group.push(attempt),
        None => groups.push(vec![attempt]),
    }
}

impl<S: RuntimeStore> Shared<S> {
    /// Lets a message join a batch again, if a stop or a requested delay has returned its batch. Under a rate limit, each single
    /// message would take the slot of a whole batch.
    pub(super) async fn regroup(&self, attempt: &mut Attempt<'_>) {
        if self.rate_limiter.is_some()
            && self.settings.grouping.size > 1
            && (2..=GROUPED_DELIVERIES).contains(&attempt.message.deliveries)
            && let Some(log) = self.read_log(attempt).await
        {
            attempt.regroups = [log.attempts, log.waits, log.uncounted, log.open_starts] == [0; 4]
                && log.request.is_none();
            attempt.log = log;
        }
    }

    /// Reads the history of a message, and returns its handler. Settles a message that must not run.
    ///
    /// A message that can join a group is always admitted.
    pub(super) async fn admit(&self, attempt: &mut Attempt<'_>) -> Option<&HandlerSettings> {
        if self.settings.every_instance {
            attempt.message.attempt = attempt.flight.deliveries();
            let handler = self.settings.handler(&attempt.message.envelope);
            if handler.is_none() {
                let error = "no handler of the consumer takes the message";
                self.report_skipped(attempt.flight, error);
                self.ack(attempt.flight).await;
            }
            return handler;
        }
        let mut missing = None;
        if self.settings.handler(&attempt.message.envelope).is_none() {
            match Box::pin(self.find_handler(attempt)).await {
                Some(Whereabouts::Elsewhere(delay)) => {
                    self.nak(attempt.flight, delay).await;
                    return None;
                }
                Some(whereabouts) => missing = Some(whereabouts),
                None => {
                    self.nak(attempt.flight, Duration::ZERO).await;
                    return None;
                }
            }
        }
        let Some(log) = self.read_log(attempt).await else {
            self.nak(attempt.flight, Duration::ZERO).await;
            return None;
        };
        let can_wait = attempt.message.deliveries > 1 && log.request.is_none() && !attempt.regroups;
        let postponed = can_wait.then(|| self.retries().postpone(attempt.log_id()));
        if let Some(delay) = postponed.flatten() {
            self.retry(attempt, delay).await;
            return None;
        }
        // It is not known yet whether that start is a crash.
        if log.running {
            let delay = BLOCKED.delay(attempt.flight.deliveries());
            self.nak(attempt.flight, delay).await;
            return None;
        }
        attempt.message.attempt = log.attempts + 1;
        attempt.message.has_open_start = log.open_starts > 0;
        attempt.log = log;
        let (log, handler) = (
            &attempt.log,
            self.settings.handler(&attempt.message.envelope),
        );
        let ended = handler.and_then(|handler| exhausted(log, &handler.options));
        let requested = log.request == Some(OperatorRequest::DeadLetter);
        let Some(reason) = ended.or(requested.then_some(DeadReason::Operator)) else {
            if let Some(whereabouts) = missing {
                Box::pin(self.settle_unhandled(attempt, whereabouts)).await;
            } else if let Some(schedule) = exclusive_schedule(attempt)
                && !Box::pin(self.admit_period(attempt, schedule)).await
            {
                return None;
            }
            return handler;
        };
        let error = match reason {
            DeadReason::Crashed => format!(
                "the process crashed {} times while it handled only this message: look for aborts, stack overflows, or \
                 too much memory",
                log.isolated_starts
            ),
            _ => log.last_error.clone().unwrap_or_default(),
        };
        let key = Some(attempt.message.key);
        self.dead_letter(attempt.flight, key, reason, error, log.clone())
            .await;
        None
    }

    /// A first delivery needs no statement. `None` if the runtime stops.
    async fn read_log(&self, attempt: &Attempt<'_>) -> Option<AttemptLog> {
        let (consumer, id) = (&self.settings.name, attempt.log_id());
        if attempt.regroups {
            return Some(attempt.log.clone());
        }
        if attempt.message.deliveries > 1 {
            let read = || self.store.attempt_log(consumer, id);
            return self.until_database_works(read).await;
        }
        if attempt.message.replayed {
            let clear = || self.store.clear(consumer, id, None);
            self.until_database_works(clear).await?;
        }
        Some(AttemptLog::default())
    }

    /// Records the starts that have to be recorded. Settles and removes the messages that cannot start.
    ///
    /// After a redelivery, a start without an end shows a crash. Without a transaction, the start keeps copies out.
    pub(super) async fn start(&self, attempts: &mut Vec<Attempt<'_>>, handler: &HandlerSettings) {
        let exclusive_for = match handler.mode {
            _ if self.settings.every_instance => return,
            InboxMode::Deferred if self.settings.with_inbox => self.settings.ack_wait,
            _ if attempts
                .iter()
                .any(|attempt| attempt.message.deliveries > 1) =>
            {
                Duration::ZERO
            }
            _ => return,
        };
        let starts = attempts
            .iter()
            .map(|attempt| self.start_one(attempt, exclusive_for));
        let mut started = join_all(starts).await.into_iter();
        attempts.retain(|_| started.next() == Some(true));
    }

    async fn start_one(&self, attempt: &Attempt<'_>, exclusive_for: Duration) -> bool {
        let (consumer, id, flight) = (&self.settings.name, attempt.log_id(), attempt.flight);
        let mut open = flight.start.lock().await;
        // The messages of a split batch keep their starts.
        if open.is_some() {
            return true;
        }
        let start = AttemptStart {
            start: Uuid::now_v7(),
            first: attempt.is_first(),
            isolated: is_isolated(&attempt.log),
            exclusive_for,
        };
        let record = || self.store.start_attempt(consumer, id, &start);
        let local = OpenStart::new(id, start, &self.exclusive);
        let recorded = match local {
            Some(_) => self.until_database_works(record).await,
            None => Some(false),
        };
        let delay = match recorded {
            Some(true) => {
                *open = local;
                return true;
            }
            Some(false) => {
                tracing::debug!(%consumer, message_id = %attempt.message.envelope.id, "the message is already being handled; this delivery waits");
                BLOCKED.delay(flight.deliveries())
            }
            None => Duration::ZERO,
        };
        drop((open, local));
        self.nak(flight, delay).await;
        false
    }
}
