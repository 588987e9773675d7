//! Converts received messages into deliveries for the consumer, and acknowledges those that no handler should get.

use std::time::Duration;

use async_nats::Message;
use outbox_core::{broker::Delivered, subject::matches};

use super::{
    JetStreamDelivery, StreamSubscription,
    ack_batch::{ACK, AckTicket},
};
use crate::{
    api::AckSubject,
    api::{Api, origin},
    durable::{
        settings::{filters, subscribed},
        spec::Durable,
    },
    namespace::{self, Namespace},
    text::one_line,
    wire,
};

impl StreamSubscription {
    /// Converts arrived messages, and returns at most `demand` deliveries.
    pub(super) async fn deliver(&mut self, demand: usize) -> Vec<Delivered> {
        // This future may be dropped at any `await`, so deliveries are kept in `self.ready`.
        while self.ready.len() < demand {
            let Some(message) = self.arrived.front() else {
                break;
            };
            if let Some(reply) = message.reply.clone()
                && (self.is_skipped(message)
                    || is_unsubscribed(&self.api, &self.durable, &message.subject).await)
            {
                // A failure is ignored. The server then redelivers the message, and it is checked again.
                let _ = self.api.settle(&reply, ACK).await;
                self.arrived.pop_front();
                continue;
            }
            let delivered = to_delivery(
                &self.api,
                &self.durable.scope.namespace,
                message,
                self.read_before,
                self.acks.ticket(),
                self.max_age,
            );
            if let Some(ack_subject) = message.reply.as_deref().and_then(AckSubject::parse) {
                // Another process can replace the durable without a failure of this subscription.
                self.read_before = self.read_before.max(ack_subject.sequence);
                self.position
                    .delivered(ack_subject.sequence, ack_subject.stored_at);
            }
            self.arrived.pop_front();
            self.ready.extend(delivered);
        }
        let count = self.ready.len().min(demand);
        self.ready.drain(..count).collect()
    }

    /// Returns whether no handler should get the message. That is so in four cases:
    ///
    /// - The durable has replaced an earlier one, which has passed the message before the consumer has got its subject.
    /// - The message is a marker that the server has stored in place of a deleted message.
    /// - The message belongs to another namespace.
    /// - The consumer runs on every instance, and none of its handlers wants the subject. The server can deliver such a
    ///   message, because the durable's filters can match more subjects than the handlers need. Such a consumer has one
    ///   durable per runtime, so no other process can be waiting for the message.
    fn is_skipped(&self, message: &Message) -> bool {
        let ack = || message.reply.as_deref().and_then(AckSubject::parse);
        if self.added.as_ref().is_some_and(|(read_before, added)| {
            ack().is_some_and(|ack| {
                ack.sequence <= *read_before && added.excludes(&message.subject, ack.stored_at)
            })
        }) {
            return true;
        }
        let mut filters = self.durable.filters.iter();
        if self.durable.instance.is_some()
            && !filters.any(|filter| matches(filter, &message.subject))
        {
            return true;
        }
        message.headers.as_ref().is_some_and(|headers| {
            let is_delete_marker = headers.get(wire::MARKER).is_some();
            let has_namespace = headers.get(namespace::HEADER).is_some();
            is_delete_marker
                || (has_namespace
                    && namespace::is_matched_by_accident(&self.durable.filters, &message.subject))
        })
    }
}

/// Converts a message into a delivery. Returns `None` if its reply subject shows that no stream has delivered it.
fn to_delivery(
    api: &Api,
    namespace: &Namespace,
    message: &Message,
    read_before: u64,
    ticket: AckTicket,
    max_age: Option<Duration>,
) -> Option<Delivered> {
    let reply = message.reply.clone()?;
    let Some(ack_subject) = AckSubject::parse(&reply) else {
        tracing::warn!(
            "a message on `{}` that no stream delivered is ignored",
            one_line(&message.subject, 200)
        );
        return None;
    };
    let headers = message
        .headers
        .as_ref()
        .map(wire::from_nats)
        .unwrap_or_default();
    let mut handle = JetStreamDelivery::new(api.clone(), reply);
    handle.ticket = Some(ticket);
    handle.max_age = max_age;
    handle.is_read_again = ack_subject.deliveries == 1 && ack_subject.sequence <= read_before;
    Some(Delivered {
        message: wire::received(
            &message.subject,
            headers,
            message.payload.clone(),
            namespace,
        ),
        origin: origin(
            ack_subject.stream,
            ack_subject.sequence,
            ack_subject.stored_at,
        ),
        deliveries: ack_subject.deliveries,
        replay: None,
        handle: Box::new(handle),
    })
}

/// Returns whether the server has delivered `subject` although no handler of the consumer has asked for it. The caller
/// then acknowledges the message without a handler.
///
/// The durable's filters on the server can match more subjects than the handlers need: see [`subscribed`]. During a
/// deploy, another version of the service can have more handlers than this process. So the subjects of all versions are
/// read from the durable's metadata.
///
/// If the request fails, the result is `false`, so that no message is dropped by mistake.
///
/// The metadata is read after the message was delivered. So a version that adds the subject later finds this message
/// among the older messages that it reads in its backfill.
async fn is_unsubscribed(api: &Api, durable: &Durable, subject: &str) -> bool {
    let any_matches = |filters: &[String]| filters.iter().any(|filter| matches(filter, subject));
    if any_matches(&durable.filters) {
        return false;
    }
    let info = api.consumer(&durable.stream, &durable.name).await;
    info.is_ok_and(|info| {
        any_matches(&filters(&info.config)) && !any_matches(&subscribed(&info.config))
    })
}
