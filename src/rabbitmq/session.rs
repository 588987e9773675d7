//! This module publishes with confirmations, over one connection.

use std::{future::poll_fn, io, sync::Arc, time::Duration};

use futures_util::{FutureExt, StreamExt, stream::BoxStream};
use lapin::{
    Channel, Event,
    options::{BasicPublishOptions, ConfirmSelectOptions},
};
use outbox_core::broker::{
    BrokerError, FailureKind, PublishRequest, PublishRequests, Session, WireMessage,
};
use tokio::time::interval;

use super::{
    confirms::Confirms,
    connection::{AmqpConnection, Endpoint, TIMEOUT, within_timeout},
    message::{self, AmqpEnvelope},
};

pub(super) struct RabbitMqSession {
    endpoint: Arc<Endpoint>,
    connection: AmqpConnection,
    events: BoxStream<'static, Event>,
    /// The reason why the server blocks publishers, while it does so.
    alarm: Option<String>,
}

impl Session for RabbitMqSession {
    const TIMEOUT: Duration = TIMEOUT;

    async fn run(mut self, requests: &mut PublishRequests) -> BrokerError {
        let mut unanswered = Vec::new();
        loop {
            let mut confirms = Confirms::new(self.endpoint.exchange.as_str().into());
            let Err(error) = self.serve(unanswered, requests, &mut confirms).await;
            // The server closes the channel because of one bad message. That message fails, and the other messages are
            // sent again on a new channel. If no message is the cause, the session ends.
            let reason = error.to_string();
            let mut has_cause = false;
            unanswered = Vec::new();
            for request in confirms.into_requests() {
                match refusal(&reason, &request.message) {
                    Some(kind) => {
                        has_cause = true;
                        request.fail(kind, format!("RabbitMQ refused the event: {reason}"));
                    }
                    None => unanswered.push(request),
                }
            }
            if !has_cause {
                return self.endpoint.error("publish", &error);
            }
        }
    }
}

impl RabbitMqSession {
    pub(super) async fn open(endpoint: Arc<Endpoint>) -> Result<Self, BrokerError> {
        let opening = within_timeout(async {
            let connection = endpoint.connect("publisher").await?;
            endpoint
                .declare_exchange(&connection.create_channel().await?)
                .await?;
            Ok(connection)
        });
        let connection = opening
            .await
            .map_err(|error| endpoint.error("connect", &error))?;
        Ok(Self {
            events: connection.events_listener().boxed(),
            endpoint,
            connection,
            alarm: None,
        })
    }

    /// Publishes on a new channel until it closes, beginning with `batch`.
    async fn serve(
        &mut self,
        mut batch: Vec<PublishRequest>,
        requests: &mut PublishRequests,
        confirms: &mut Confirms,
    ) -> lapin::Result<!> {
        let channel = within_timeout(self.connection.create_channel()).await?;
        within_timeout(channel.confirm_select(ConfirmSelectOptions::default())).await?;
        let mut check = interval(Duration::from_secs(1));
        let mut was_closed = false;
        loop {
            for request in batch.drain(..) {
                self.send(&channel, request, confirms);
            }
            tokio::select! {
                biased;
                () = poll_fn(|cx| confirms.poll(cx)) => {}
                Some(event) = self.events.next() => match event {
                    Event::Error(error) => return Err(error),
                    Event::ConnectionBlocked(reason) => self.alarm = Some(reason),
                    Event::ConnectionUnblocked => self.alarm = None,
                    _ => {}
                },
                // lapin sends no event if the server closes the channel without an error code. The session fails one
                // check after it has seen the closed channel, so that an event with the reason has time to arrive.
                _ = check.tick() => {
                    if was_closed {
                        return Err(io::Error::other("the server has closed the channel").into());
                    }
                    was_closed = !channel.status().connected();
                }
                1.. = requests.recv_many(&mut batch, 1024) => {}
            }
        }
    }

    fn send(&self, channel: &Channel, request: PublishRequest, confirms: &mut Confirms) {
        if let Some(alarm) = &self.alarm {
            let why = format!("RabbitMQ blocks publishers because of a resource alarm: {alarm}");
            return request.fail(FailureKind::Unavailable, why);
        }
        let frame_max = self.connection.configuration().frame_max() as usize;
        let AmqpEnvelope {
            routing_key,
            properties,
        } = match message::encode(&request.message, frame_max) {
            Ok(encoded) => encoded,
            Err(why) => return request.fail(FailureKind::Rejected, why),
        };
        // Without `mandatory`, the server confirms and drops a message that no queue takes.
        let options = BasicPublishOptions {
            mandatory: true,
            immediate: false,
        };
        let channel = channel.clone();
        let exchange = self.endpoint.exchange.clone();
        let payload = request.message.payload.clone();
        let confirmation = async move {
            let sent = channel.basic_publish(exchange, routing_key, options, &payload, properties);
            sent.await?.await
        };
        confirms.push(request, confirmation.boxed());
    }
}

/// Returns the kind of failure if the server's reason for closing a channel names this message. The server identifies
/// the message only in that text, by its size or its subject.
fn refusal(reason: &str, message: &WireMessage) -> Option<FailureKind> {
    if reason.contains(&format!("message size {} is larger", message.payload.len())) {
        return Some(FailureKind::Rejected);
    }
    let is_denied = reason.contains(&format!("access to topic '{}'", message.subject));
    is_denied.then_some(FailureKind::Unavailable)
}
