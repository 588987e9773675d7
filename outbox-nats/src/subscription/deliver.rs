//! Makes deliveries of messages.

use async_nats::Message;
use bytes::Bytes;
use outbox_core::{broker::Delivered, subject::matches};

use super::{AckSubject, JetStreamDelivery, StreamSubscription};
use crate::{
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
    /// Makes deliveries of what arrived.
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
                // If the acknowledgement is lost, the message is redelivered.
                let _ = self.api.settle(&reply, Bytes::from_static(b"+ACK")).await;
                self.arrived.pop_front();
                continue;
            }
            let delivered = delivered(&self.api, &self.durable.scope.namespace, message);
            if let Some(place) = message.reply.as_deref().and_then(AckSubject::parse) {
                self.position.delivered(place.sequence, place.stored_at);
            }
            self.arrived.pop_front();
            self.ready.extend(delivered);
        }
        let count = self.ready.len().min(demand);
        self.ready.drain(..count).collect()
    }

    /// Whether the message is for no handler: the server stored it in place of the last message of a subject, or it belongs to another
    /// namespace, or only a widened filter matches it. The last is certain only for an instance, since no other build shares its durable.
    fn is_skipped(&self, message: &Message) -> bool {
        let mut filters = self.durable.filters.iter();
        if self.durable.instance.is_some() && !filters.any(|it| matches(it, &message.subject)) {
            return true;
        }
        message.headers.as_ref().is_some_and(|headers| {
            headers.get(wire::MARKER).is_some()
                || headers.get(namespace::HEADER).is_some()
                    && self.durable.matches_any_namespace(&message.subject)
        })
    }
}

/// Makes a delivery of a message; `None` if it is none.
fn delivered(api: &Api, namespace: &Namespace, message: &Message) -> Option<Delivered> {
    let reply = message.reply.clone()?;
    let Some(delivery) = AckSubject::parse(&reply) else {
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
    Some(Delivered {
        message: wire::received(
            &message.subject,
            headers,
            message.payload.clone(),
            namespace,
        ),
        origin: origin(delivery.stream, delivery.sequence, delivery.stored_at),
        deliveries: delivery.deliveries,
        replay: None,
        handle: Box::new(JetStreamDelivery::new(api.clone(), reply)),
    })
}

/// Whether only a widened filter matches the subject, so that no build of the consumer has asked for the message.
///
/// The server is asked after the delivery. So a build that adds the subject later gets the message by its backfill.
async fn is_unsubscribed(api: &Api, durable: &Durable, subject: &str) -> bool {
    let any_matches = |filters: &[String]| filters.iter().any(|it| matches(it, subject));
    if any_matches(&durable.filters) {
        return false;
    }
    let info = api.consumer(&durable.stream, &durable.name).await;
    info.is_ok_and(|info| {
        any_matches(&filters(&info.config)) && !any_matches(&subscribed(&info.config))
    })
}
