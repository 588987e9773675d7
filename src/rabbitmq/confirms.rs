//! Pairs the server's confirmations and returned messages with the messages in flight.
//!
//! The server returns an unroutable message, and then confirms it. lapin attaches the returned message to the next confirmation,
//! which can be that of another message. So a confirmation alone does not prove that a queue has the message.

use std::{
    sync::Arc,
    task::{Context, Poll},
};

use futures_util::{FutureExt, future::BoxFuture};
use lapin::{Confirmation, message::BasicReturnMessage};
use outbox_core::broker::{FailureKind, PublishRequest, WireMessage};

struct InFlight {
    request: PublishRequest,
    /// `None` once it has ended.
    confirmation: Option<BoxFuture<'static, lapin::Result<Confirmation>>>,
    /// `None` until the server has answered.
    is_ack: Option<bool>,
    is_returned: bool,
}

/// The messages in flight on one channel. A message stays after its caller's time-out, because its confirmation can carry
/// another returned message.
pub(super) struct Confirms {
    exchange: Arc<str>,
    in_flight: Vec<InFlight>,
}

impl Confirms {
    pub(super) const fn new(exchange: Arc<str>) -> Self {
        Self {
            exchange,
            in_flight: Vec::new(),
        }
    }

    pub(super) fn push(
        &mut self,
        request: PublishRequest,
        confirmation: BoxFuture<'static, lapin::Result<Confirmation>>,
    ) {
        self.in_flight.push(InFlight {
            request,
            confirmation: Some(confirmation),
            is_ack: None,
            is_returned: false,
        });
    }

    /// Sends new messages in their order, and replies for those that the server has answered. It is never ready.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        // A pass that finds nothing new has seen all confirmations that arrived before the known ones.
        while self.collect(cx) {}
        for answered in self.in_flight.extract_if(.., |it| it.is_ack.is_some()) {
            let request = answered.request;
            if answered.is_returned {
                let why = format!(
                    "no queue in RabbitMQ is bound for `{}`: start a consumer of this subject, or bind a queue",
                    request.message.subject
                );
                request.fail(FailureKind::Unroutable, why);
            } else if answered.is_ack == Some(true) {
                request.confirm(Arc::clone(&self.exchange));
            } else {
                let why = "a queue in RabbitMQ has refused the event (`basic.nack`); the server names neither the queue nor a reason";
                request.fail(FailureKind::Unavailable, why);
            }
        }
        Poll::Pending
    }

    /// Polls each confirmation once. Returns whether one has arrived.
    fn collect(&mut self, cx: &mut Context<'_>) -> bool {
        let (mut has_new, mut returned) = (false, Vec::new());
        for it in &mut self.in_flight {
            let polled = it.confirmation.as_mut().map(|it| it.poll_unpin(cx));
            let Some(Poll::Ready(result)) = polled else {
                continue;
            };
            it.confirmation = None;
            // After an error, the message waits for the reason why its channel has closed.
            if let Ok(confirmation) = result {
                (has_new, it.is_ack) = (true, Some(confirmation.is_ack()));
                returned.extend(confirmation.take_message());
            }
        }
        for it in &mut self.in_flight {
            it.is_returned |= returned
                .iter()
                .any(|returned| is_same(&it.request.message, returned));
        }
        has_new
    }

    /// The messages without an answer, in their order.
    pub(super) fn into_requests(self) -> impl Iterator<Item = PublishRequest> {
        self.in_flight.into_iter().map(|it| it.request)
    }
}

fn is_same(message: &WireMessage, returned: &BasicReturnMessage) -> bool {
    let id = returned.properties.message_id().as_ref();
    returned.routing_key.as_str() == message.subject
        && id.and_then(|id| id.as_str().parse().ok()) == message.id
}
