//! Pairs the server's confirmations and returned messages with the messages in flight.
//!
//! The server returns an unroutable message, and then confirms it. lapin attaches the returned message to the next confirmation,
//! which can be that of another message. So a confirmation alone does not prove that a queue has the message.

use std::task::{Context, Poll};

use futures_util::{FutureExt, future::BoxFuture};
use lapin::{Confirmation, message::BasicReturnMessage};
use outbox_core::broker::{FailureKind, PublishFailure, WireMessage};
use tokio::sync::oneshot;

/// A message, and the caller that waits for its result.
pub(super) struct Request {
    pub(super) message: WireMessage,
    pub(super) reply: oneshot::Sender<Result<(), PublishFailure>>,
}

impl Request {
    pub(super) fn fail(self, kind: FailureKind, why: &str) {
        let text = format!("`{}`: {why}", self.message.subject);
        let _ = self.reply.send(Err(PublishFailure::new(kind, text)));
    }

    fn is(&self, returned: &BasicReturnMessage) -> bool {
        let id = returned.properties.message_id().as_ref();
        returned.routing_key.as_str() == self.message.subject
            && id.and_then(|id| id.as_str().parse().ok()) == self.message.id
    }
}

struct InFlight {
    request: Request,
    /// `None` once it has ended.
    confirmation: Option<BoxFuture<'static, lapin::Result<Confirmation>>>,
    /// `None` until the server has answered.
    is_ack: Option<bool>,
    is_returned: bool,
}

/// The messages in flight on one channel. A message stays after its caller's time-out, because its confirmation can carry
/// another returned message.
#[derive(Default)]
pub(super) struct Confirms(Vec<InFlight>);

impl Confirms {
    pub(super) fn push(
        &mut self,
        request: Request,
        confirmation: BoxFuture<'static, lapin::Result<Confirmation>>,
    ) {
        self.0.push(InFlight {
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
        for answered in self.0.extract_if(.., |it| it.is_ack.is_some()) {
            let request = answered.request;
            if answered.is_returned {
                let why = "no queue in RabbitMQ is bound for this subject: start a consumer of it, or bind a queue";
                request.fail(FailureKind::NoStream, why);
            } else if answered.is_ack == Some(true) {
                let _ = request.reply.send(Ok(()));
            } else {
                let why = "a queue in RabbitMQ is full or has no leader";
                request.fail(FailureKind::Unavailable, why);
            }
        }
        Poll::Pending
    }

    /// Polls each confirmation once. Returns whether one has arrived.
    fn collect(&mut self, cx: &mut Context<'_>) -> bool {
        let (mut has_new, mut returned) = (false, Vec::new());
        for it in &mut self.0 {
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
        for it in &mut self.0 {
            it.is_returned |= returned.iter().any(|message| it.request.is(message));
        }
        has_new
    }

    /// The messages without an answer, in their order.
    pub(super) fn into_requests(self) -> impl Iterator<Item = Request> {
        self.0.into_iter().map(|it| it.request)
    }
}
