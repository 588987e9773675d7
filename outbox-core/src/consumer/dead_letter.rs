//! This module turns a message into a dead letter, unless the inbox shows that another process has handled it.
//!
//! It also builds the event that announces the dead letter. The store commits that event with the letter's row.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use futures_util::future::BoxFuture;
use uuid::Uuid;

use super::{
    in_flight::{Attempt, InFlightDelivery},
    pacing::Retry,
    running_consumer::RunningConsumer,
    settings::{AnnouncementSettings, DeadDetails},
    settlement::{LetterCause, LogOwner},
};
use crate::{
    broker::{DeadLetter, DeadLetterId, DeadReason, Delivered},
    bus::{Provenance, PublishOptions},
    error::{BoxError, PublishErrorKind, StoreError},
    handler::HandlerInfo,
    message::{
        dead::DeadMessage,
        foreign, percent,
        request::{ANSWERS, ReturnAddress},
        row::is_valid_key,
        saga_address::SagaAddress,
        taken_request::RequestFailure,
        wire,
    },
    middleware::TransactionEnded,
    policy::Backoff,
    problem::FailedMessage,
    store::{Announcement, MessageKey, OutboxRecord, Recorded, RuntimeStore},
    telemetry::{Chain, short},
};

/// The delay of a message whose dead letter could not be stored.
const STORE_RETRY: Backoff = Backoff::exponential(Duration::from_secs(1), Duration::from_secs(60));

/// What the inbox says about a message that is about to become a dead letter.
enum InboxCheck {
    NotHandled(LetterCause),
    /// A copy of the message has succeeded in the meantime.
    Handled,
    /// The message's cancellation was requested.
    Cancelled,
    /// The runtime has stopped before the database answered.
    Stopped,
}

impl<S: RuntimeStore> RunningConsumer<S> {
    /// Makes a message a dead letter, unless a copy of it has succeeded. A message whose headers cannot be decoded has
    /// no `attempt`.
    ///
    /// The future is boxed, so that the future of a successful delivery stays small.
    pub(super) fn dead_letter<'a>(
        &'a self,
        in_flight: &'a InFlightDelivery,
        attempt: Option<&'a Attempt<'_>>,
        cause: LetterCause,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let key = attempt.map(|attempt| attempt.message.key);
            match self.check_inbox(attempt, cause).await {
                InboxCheck::NotHandled(cause) => {
                    let log_owner = cause.log_owner;
                    let mut letter =
                        new_letter(&self.settings.name, &in_flight.delivered, key, cause);
                    if let Some(attempt) = attempt {
                        wire::state_tenant(
                            &mut letter.message.headers,
                            attempt.message.envelope.tenant(),
                        );
                    }
                    if let Some(saga) = attempt.and_then(|attempt| self.saga_of(attempt)) {
                        let address = percent::encode(&saga.to_string()).into_owned();
                        letter.message.headers.replace(wire::SAGA, address);
                    }
                    let announcement =
                        attempt.and_then(|attempt| self.announcement(attempt, &letter));
                    if let Some(Announcement { record, .. }) = &announcement {
                        letter.message.mark_announced(record);
                    }
                    let handler = attempt
                        .and_then(|attempt| self.settings.handler(&attempt.message.envelope));
                    if let Some(handler) = handler.filter(|_| letter.message.has_asker()) {
                        let answers = handler.info.replies().to_string();
                        letter.message.headers.replace(ANSWERS, answers);
                    }
                    self.store_dead_letter(
                        in_flight,
                        key,
                        log_owner,
                        &letter,
                        announcement.as_ref(),
                    )
                    .await;
                }
                InboxCheck::Handled => {
                    self.ack(in_flight).await;
                    // The failure that has led here is in the attempt log, also after a first delivery.
                    if let Some(key) = key {
                        self.retries().pacer.remove(key.id_in_source());
                        self.clear_log(key.id_in_source(), None).await;
                    }
                }
                InboxCheck::Cancelled => match attempt {
                    Some(attempt) if self.try_cancel(attempt).await => {}
                    _ => {
                        self.nak(in_flight, STORE_RETRY.delay(in_flight.deliveries()))
                            .await
                    }
                },
                InboxCheck::Stopped => self.nak(in_flight, Duration::ZERO).await,
            }
        })
    }

    /// Returns the saga for which this consumer takes a message. Pruning and automatic replays need that saga, and
    /// cannot call the handler's `saga_key`.
    fn saga_of(&self, attempt: &Attempt<'_>) -> Option<SagaAddress> {
        let message = &attempt.in_flight.delivered.message;
        if let Some(recipient) = self.settings.sagas.recipient(message) {
            return Some(recipient);
        }
        let envelope = &attempt.message.envelope;
        let handler = &self.settings.handler(envelope)?.info;
        let saga = handler.saga()?;
        let key = match handler.saga_key_function() {
            Some(function) => foreign::call(function, envelope).ok()?,
            None => envelope.key.clone(),
        };
        Some(SagaAddress {
            service: self.bus.service().to_owned(),
            name: saga.name.to_owned(),
            // A longer key finds no saga, and could make the letter too large.
            key: key.filter(|key| is_valid_key(key))?,
        })
    }

    async fn check_inbox(
        &self,
        attempt: Option<&Attempt<'_>>,
        mut cause: LetterCause,
    ) -> InboxCheck {
        let Some(Attempt { message, .. }) = attempt.filter(|_| self.settings.has_inbox()) else {
            return InboxCheck::NotHandled(cause);
        };
        let keys = [message.key];
        let look_up = || self.store.look_up(&message.inbox, &keys);
        let Some(recorded) = self.until_database_works(look_up).await else {
            return InboxCheck::Stopped;
        };
        match recorded.as_slice() {
            // The handler has ended its transaction, and may have committed a part of its work. If a copy of the
            // message has succeeded, that part can exist twice. So an operator must see the dead letter even then.
            _ if cause.reason == DeadReason::TransactionEnded => {}
            [Recorded::Duplicate] => return InboxCheck::Handled,
            [Recorded::Cancelled] => return InboxCheck::Cancelled,
            [Recorded::Unfinished] => {
                cause.reason = DeadReason::TransactionEnded;
                cause.error = format!("{TransactionEnded}. Then: {}", cause.error);
            }
            _ => {}
        }
        InboxCheck::NotHandled(cause)
    }

    /// Stores the dead letter, tells the broker not to deliver the message again, and clears the attempt log.
    ///
    /// In this order, a crash repeats a step and loses nothing.
    async fn store_dead_letter(
        &self,
        in_flight: &InFlightDelivery,
        key: Option<MessageKey>,
        log_owner: LogOwner,
        letter: &DeadLetter,
        announcement: Option<&Announcement>,
    ) {
        let id = match key {
            Some(key) => key.id_in_source(),
            // An undecodable message has no id, so its sequence number identifies it among the consumer's retries.
            None => Uuid::from_u128(letter.origin.sequence.into()),
        };
        let replayed = in_flight.delivered.replay.map(|replay| replay.number);
        let number = match self
            .store
            .dead_letter(&self.broker, letter, key, replayed, announcement)
            .await
        {
            Ok(number) => DeadLetterId::Consumer(number),
            Err(refused) => {
                let error = Chain(&refused).to_string();
                let delay = self.track_unstored(in_flight, id, letter, &error);
                return self.nak(in_flight, delay).await;
            }
        };
        if announcement.is_some() {
            self.bus.notify_relay();
        }
        let owns_log = log_owner == LogOwner::ThisMessage;
        if owns_log {
            self.retries().pacer.remove(id);
        }
        self.retries().totals.dead += 1;
        self.report_dead_letter(letter, key, number);
        let handle = &in_flight.delivered.handle;
        let reason = letter.reason.as_str();
        let terminate = if self.blocks_nothing(letter) {
            handle.terminate_without_blocking(reason)
        } else {
            handle.terminate(reason)
        };
        // Most messages without a handler have no attempt log. There can be very many such messages, so the log's
        // DELETE is left out for them.
        let has_log = key.is_some()
            && owns_log
            && (!letter.reason.is_missing_handler() || letter.first_failed_at.is_some());
        if self.answer(in_flight, terminate).await && has_log {
            self.clear_log(id, None).await;
        }
    }

    /// Returns whether the later messages of a letter's key continue, although the consumer keeps their order. The asker of a
    /// failed request has reacted to the failure, and its compensation usually has the same key.
    fn blocks_nothing(&self, letter: &DeadLetter) -> bool {
        letter.reason.is_foreign_to_saga()
            || letter.message.is_failed_request() && !self.settings.has_explicit_block
    }

    /// Reports that a dead letter could not be stored. Returns the delay before its message is delivered again.
    fn track_unstored(
        &self,
        in_flight: &InFlightDelivery,
        id: Uuid,
        letter: &DeadLetter,
        error: &str,
    ) -> Duration {
        tracing::error!(
            consumer = %letter.consumer, stream = %letter.origin.stream, sequence = letter.origin.sequence,
            reason = %letter.reason, %error,
            "a dead letter could not be stored; the message stays in its stream and is retried"
        );
        let delay = STORE_RETRY.delay(in_flight.deliveries());
        // The database has failed, so the message's key and tenant explain nothing.
        self.retries()
            .failed(FailedMessage::default(), Duration::ZERO, error);
        let retry = Retry {
            // The health report lists a message only after several failures. This value makes it list the message at
            // once.
            failures: u32::MAX,
            replayed: letter.replays > 0,
            ..Retry::after(delay)
        };
        self.retries().pacer.insert(id, retry);
        delay
    }

    fn report_dead_letter(
        &self,
        letter: &DeadLetter,
        key: Option<MessageKey>,
        number: DeadLetterId,
    ) {
        let DeadLetter {
            consumer,
            origin,
            reason,
            ..
        } = letter;
        self.bus.metrics().dead_lettered(consumer, reason.as_str());
        if !reason.is_missing_handler() {
            let envelope = wire::incoming(&letter.message, origin.stored_at).ok();
            let envelope = envelope.as_ref();
            tracing::error!(
                tenant = envelope.and_then(|envelope| envelope.tenant()).map(short),
                key = envelope.and_then(|envelope| envelope.key.as_deref()).map(short),
                correlation_id = envelope.map(|envelope| short(&envelope.correlation_id)),
                %consumer, stream = %origin.stream, sequence = origin.sequence,
                message_id = key.map(|key| tracing::field::display(key.id())), letter = %number, %reason,
                attempts = letter.attempts, error = letter.error, "dead-lettered"
            );
        } else if self.unhandled.is_first_letter(&letter.message.subject) {
            tracing::error!(
                %consumer, letter = %number, %reason, error = letter.error,
                "dead-lettered; further dead letters of this subject are not logged"
            );
        }
    }

    /// Returns the announcement of a dead letter, or `None` if the letter is not announced.
    ///
    /// An announcement that cannot be built is logged, and does not prevent the letter.
    fn announcement(&self, attempt: &Attempt<'_>, letter: &DeadLetter) -> Option<Announcement> {
        let envelope = &attempt.message.envelope;
        // A message without a handler or with an unreadable state is never announced, because a later build replays it.
        if letter.reason == DeadReason::UnreadableState {
            return None;
        }
        let handler = self.settings.handler(envelope)?;
        let settings = handler.announcement?;
        let has_payload = settings.details == Some(DeadDetails::ErrorAndPayload);
        let message = DeadMessage {
            reason: letter.reason.as_str().to_owned(),
            error: settings.details.map(|_| letter.error.clone()),
            payload_base64: has_payload.then(|| BASE64_STANDARD.encode(&envelope.payload)),
            ..DeadMessage::of(envelope, self.bus.service(), &letter.consumer)
        };
        let built = self.build_announcement(attempt, message, &handler.info, settings);
        let logged = built.inspect_err(|error| {
            tracing::error!(
                consumer = %letter.consumer, message_id = %envelope.id, error = %Chain(error.as_ref()),
                "a dead letter cannot be announced; the letter is stored, and no other service learns of it"
            );
        });
        logged.ok()
    }

    /// Returns the outcome that the asker of a cancelled request gets, or `None` if this consumer does not answer the message.
    pub(super) fn outcome_of_cancelled(&self, attempt: &Attempt<'_>) -> Option<Announcement> {
        let envelope = &attempt.message.envelope;
        let consumer = &self.settings.name;
        let handler = match self.settings.handler(envelope) {
            Some(handler) if handler.info.replies() => handler,
            Some(_) => return None,
            // The handler that is missing may be the one that answers.
            None => {
                let request = &attempt.in_flight.delivered.message;
                let record = request.failure_as_cancelled(self.bus.service(), consumer)?;
                return Some(Announcement {
                    targets: self.targets_of(&record).ok()?,
                    record,
                    is_outcome: true,
                });
            }
        };
        let message = DeadMessage {
            reason: RequestFailure::CANCELLED.to_owned(),
            ..DeadMessage::of(envelope, self.bus.service(), consumer)
        };
        let built = self.build_announcement(attempt, message, &handler.info, handler.announcement?);
        let logged = built.inspect_err(|error| {
            tracing::error!(
                %consumer, message_id = %envelope.id, error = %Chain(error.as_ref()),
                "the asker of a cancelled request cannot be told"
            );
        });
        logged.ok()
    }

    fn build_announcement(
        &self,
        attempt: &Attempt<'_>,
        mut message: DeadMessage,
        handler: &HandlerInfo,
        settings: AnnouncementSettings,
    ) -> Result<Announcement, BoxError> {
        let envelope = &attempt.message.envelope;
        // Other consumers of a request only observe it, so their dead letters are no answer.
        let is_outcome = handler.replies();
        let mut options = PublishOptions::new();
        if is_outcome {
            options = options.in_reply_to(&ReturnAddress::of_request(envelope));
        }
        let names = settings.event.names(&envelope.subject);
        let cause = Provenance::new(vec![Arc::clone(envelope)], None);
        let encoder = self.bus.encoder();
        let record = loop {
            match encoder.announcement(&message, &names, options.clone(), &cause) {
                Err(error) if error.kind() == PublishErrorKind::TooLarge => {
                    // The details are left out one by one, the larger one first.
                    let removed = message.payload_base64.take();
                    removed.or_else(|| message.error.take()).ok_or(error)?;
                }
                encoded => break encoded?,
            }
        };
        Ok(Announcement {
            targets: self.targets_of(&record)?,
            record,
            is_outcome,
        })
    }

    fn targets_of(&self, announcement: &OutboxRecord) -> Result<Vec<String>, StoreError> {
        let targets = self.bus.targets_of(&announcement.subject)?;
        Ok(targets.into_iter().map(str::to_owned).collect())
    }
}

fn new_letter(
    consumer: &str,
    delivered: &Delivered,
    key: Option<MessageKey>,
    cause: LetterCause,
) -> DeadLetter {
    let mut message = delivered.message.clone();
    // The id can come from the handler's `id` function, which an operator's tools cannot call. So the letter stores it.
    message.id = key.map(|key| key.id()).or(message.id);
    DeadLetter {
        consumer: consumer.to_owned(),
        origin: delivered.origin.clone(),
        message,
        reason: cause.reason,
        first_error: cause.first_error.filter(|first| *first != cause.error),
        error: cause.error,
        attempts: cause.attempts,
        deliveries: delivered.deliveries,
        replays: delivered.replay.map_or(0, |replay| replay.count),
        first_failed_at: cause.first_failed_at,
        dead_at: SystemTime::now(),
    }
}
