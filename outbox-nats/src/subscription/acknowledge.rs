//! Settles deliveries: it acknowledges them, asks for a redelivery, sends heartbeats, or ends their redelivery.

use std::{fmt, time::Duration};

use async_nats::Subject;
use bytes::Bytes;
use outbox_core::broker::{BrokerError, BrokerErrorKind, DeliveryHandle, async_trait};

use time::OffsetDateTime;

use super::ack_batch::{ACK, AckTicket};
use crate::{
    api::{AckSubject, Api, server_time},
    connection::NatsRequestError,
    stream::spec::max_age,
    text::one_line,
};

/// The longest time before its stream deletes a message in which a retry counts as too late.
const EXPIRY_MARGIN: Duration = Duration::from_mins(1);

/// The maximum length in bytes of the reason that is sent with `+TERM`.
const MAX_REASON: usize = 256;

/// The handle that settles one delivery. It waits for the server's confirmation of everything except heartbeats.
pub(crate) struct JetStreamDelivery {
    api: Api,
    reply: Subject,
    pub(super) is_read_again: bool,
    /// The stream's `max_age`, as this process has last read it.
    pub(super) max_age: Option<Duration>,
    /// Without a ticket, the acknowledgement is sent alone.
    pub(super) ticket: Option<AckTicket>,
}

impl JetStreamDelivery {
    pub(crate) fn new(api: Api, reply: Subject) -> Self {
        Self {
            api,
            reply,
            is_read_again: false,
            max_age: None,
            ticket: None,
        }
    }

    async fn settle(&self, what: &str, payload: Bytes) -> Result<(), BrokerError> {
        self.api
            .settle(&self.reply, payload)
            .await
            .map_err(|error| self.error(what, &error))
    }

    fn error(&self, what: &str, error: &NatsRequestError) -> BrokerError {
        let (kind, why) = match error {
            NatsRequestError::Disconnected | NatsRequestError::TimedOut => {
                (BrokerErrorKind::Unavailable, "")
            }
            NatsRequestError::NoResponders => (
                BrokerErrorKind::Unavailable,
                ": its consumer is gone or has no leader",
            ),
            NatsRequestError::Denied(_) => (BrokerErrorKind::Configuration, ""),
            NatsRequestError::Invalid(_) => (BrokerErrorKind::Other, ""),
        };
        let message = format!("could not {what} the message of `{}`{why}", self.reply);
        BrokerError::new(kind, message).with_source(error.clone())
    }
}

#[async_trait]
impl DeliveryHandle for JetStreamDelivery {
    fn is_read_again(&self) -> bool {
        self.is_read_again
    }

    async fn expires_within(&self, delay: Duration) -> bool {
        let Some((known, message)) = self
            .max_age
            .and_then(|known| Some((known, AckSubject::parse(&self.reply)?)))
        else {
            return false;
        };
        // The redelivery can wait for a free handler.
        let expires = |max_age: Duration, now: OffsetDateTime| {
            let age = Duration::try_from(now - message.stored_at).unwrap_or_default();
            age.saturating_add(delay)
                .saturating_add((max_age / 10).min(EXPIRY_MARGIN))
                >= max_age
        };
        if !expires(known, OffsetDateTime::now_utc()) {
            return false;
        }
        // An operator can have raised the limit.
        match self.api.stream(&message.stream).await {
            Ok(stream) => max_age(&stream.config)
                .is_some_and(|max_age| expires(max_age, server_time(&stream.ts))),
            Err(_) => true,
        }
    }

    /// Returns the subject for acknowledgements, with which any connection can settle the delivery.
    fn receipt(&self) -> Option<String> {
        Some(self.reply.to_string())
    }

    async fn ack(&self) -> Result<(), BrokerError> {
        let confirmed = match &self.ticket {
            Some(ticket) => ticket.ack(&self.reply).await,
            None => self.api.settle(&self.reply, ACK).await,
        };
        confirmed.map_err(|error| self.error("acknowledge", &error))
    }

    async fn nak(&self, delay: Duration) -> Result<(), BrokerError> {
        let payload = if delay.is_zero() {
            Bytes::from_static(b"-NAK")
        } else {
            let nanos = i64::try_from(delay.as_nanos()).unwrap_or(i64::MAX);
            Bytes::from(format!("-NAK {{\"delay\":{nanos}}}"))
        };
        self.settle("redeliver", payload).await
    }

    async fn in_progress(&self) -> Result<(), BrokerError> {
        let failed = |error: &NatsRequestError| self.error("keep", error);
        let connection = self
            .api
            .client
            .current()
            .ok_or_else(|| failed(&NatsRequestError::Disconnected))?;
        if let Some(text) = connection.denial(&self.reply) {
            return Err(failed(&NatsRequestError::Denied(text)));
        }
        let sent = connection.publish(
            self.reply.clone(),
            None,
            Bytes::from_static(b"+WPI"),
            self.api.timeout,
        );
        sent.await.map_err(|error| failed(&error))
    }

    async fn terminate(&self, reason: &str) -> Result<(), BrokerError> {
        let reason = one_line(reason, MAX_REASON);
        let payload = if reason.is_empty() {
            "+TERM".to_owned()
        } else {
            format!("+TERM {reason}")
        };
        self.settle("give up", Bytes::from(payload)).await
    }
}

impl fmt::Debug for JetStreamDelivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JetStreamDelivery")
            .field("reply", &self.reply.as_str())
            .finish_non_exhaustive()
    }
}
