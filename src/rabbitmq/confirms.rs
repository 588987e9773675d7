//! This module pairs the server's confirmations and returned messages with the messages in flight.
//!
//! The server returns an unroutable message, and then confirms it. lapin attaches the returned message to the next
//! confirmation, which can be that of another message. So a confirmation alone does not prove that a queue has the
//! message.

use std::{
    sync::Arc,
    task::{Context, Poll},
};

use futures_util::{FutureExt, future::BoxFuture};
use lapin::{Confirmation, message::BasicReturnMessage};
use outbox_core::broker::{FailureKind, PublishRequest, WireMessage};

struct UnconfirmedMessage {
    request: PublishRequest,
    /// The future that sends the message and waits for its confirmation. `None` after the future has finished.
    confirmation: Option<BoxFuture<'static, lapin::Result<Confirmation>>>,
    /// The server's answer. `None` until the server has answered.
    answer: Option<ServerAnswer>,
    /// Whether the server has returned the message, because no queue takes it.
    is_returned: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ServerAnswer {
    Ack,
    Nack,
}

/// The messages in flight on one channel. A message stays here after its caller's time-out. lapin can attach to its
/// confirmation the news that another message was returned as unroutable, and that news must not be missed.
pub(super) struct Confirms {
    exchange: Arc<str>,
    in_flight: Vec<UnconfirmedMessage>,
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
        self.in_flight.push(UnconfirmedMessage {
            request,
            confirmation: Some(confirmation),
            answer: None,
            is_returned: false,
        });
    }

    /// Sends new messages in their order, and answers the requests that the server has confirmed or refused. The result
    /// is always `Pending`.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        // lapin can attach the return of an unroutable message to an earlier message's confirmation, which can arrive
        // after this pass has polled it. So the passes repeat until one finds nothing new. Only then is it certain that
        // a confirmed message was not returned.
        while self.collect(cx) {}
        for answered in self
            .in_flight
            .extract_if(.., |message| message.answer.is_some())
        {
            let request = answered.request;
            if answered.is_returned {
                let why = format!(
                    "no queue in RabbitMQ is bound for `{}`: start a consumer of this subject, or bind a queue",
                    request.message.subject
                );
                request.fail_as_unbound(why);
            } else if answered.answer == Some(ServerAnswer::Ack) {
                request.confirm(Arc::clone(&self.exchange));
            } else {
                let why = "a queue in RabbitMQ has refused the event (`basic.nack`); the server names neither the \
                           queue nor a reason";
                request.fail(FailureKind::Unavailable, why);
            }
        }
        Poll::Pending
    }

    /// Polls each confirmation once. Returns whether one has arrived.
    fn collect(&mut self, cx: &mut Context<'_>) -> bool {
        let mut has_new = false;
        let mut returned = Vec::new();
        for message in &mut self.in_flight {
            let polled = message
                .confirmation
                .as_mut()
                .map(|future| future.poll_unpin(cx));
            let Some(Poll::Ready(result)) = polled else {
                continue;
            };
            message.confirmation = None;
            // After an error, the message stays unanswered until the session knows why the channel has closed.
            if let Ok(confirmation) = result {
                has_new = true;
                message.answer = Some(if confirmation.is_ack() {
                    ServerAnswer::Ack
                } else {
                    ServerAnswer::Nack
                });
                returned.extend(confirmation.take_message());
            }
        }
        for message in &mut self.in_flight {
            message.is_returned |= returned
                .iter()
                .any(|returned| is_same(&message.request.message, returned));
        }
        has_new
    }

    /// Returns the requests that have no answer, in their order.
    pub(super) fn into_requests(self) -> impl Iterator<Item = PublishRequest> {
        self.in_flight.into_iter().map(|message| message.request)
    }
}

fn is_same(message: &WireMessage, returned: &BasicReturnMessage) -> bool {
    let id = returned.properties.message_id().as_ref();
    returned.routing_key.as_str() == message.subject
        && id.and_then(|id| id.as_str().parse().ok()) == message.id
}
