//! Publishes with confirmations, over one connection.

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
    connection::{Connection, Endpoint, TIMEOUT, within_timeout},
    message,
};

pub(super) struct RabbitMqSession {
    endpoint: Arc<Endpoint>,
    connection: Connection,
    events: BoxStream<'static, Event>,
    /// Why the server blocks publishers.
    alarm: Option<String>,
}

impl Session for RabbitMqSession {
    const TIMEOUT: Duration = TIMEOUT;

    async fn run(mut self, requests: &mut PublishRequests) -> BrokerError {
        let mut unanswered = Vec::new();
        loop {
            let mut confirms = Confirms::new(self.endpoint.exchange.as_str().into());
            let Err(error) = self.serve(unanswered, requests, &mut confirms).await;
            // The server closes the channel for one bad message. The others go again, on a new channel.
            let (reason, mut has_cause) = (error.to_string(), false);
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
    ) -> lapin::Result<std::convert::Infallible> {
        let channel = within_timeout(self.connection.create_channel()).await?;
        within_timeout(channel.confirm_select(ConfirmSelectOptions::default())).await?;
        let (mut check, mut was_closed) = (interval(Duration::from_secs(1)), false);
        loop {
            batch
                .drain(..)
                .for_each(|request| self.send(&channel, request, confirms));
            tokio::select! {
                biased;
                () = poll_fn(|cx| confirms.poll(cx)) => {}
                Some(event) = self.events.next() => match event {
                    Event::Error(error) => return Err(error),
                    Event::ConnectionBlocked(reason) => self.alarm = Some(reason),
                    Event::ConnectionUnblocked => self.alarm = None,
                    _ => {}
                },
                // A close without an error code has no event. An event gets one interval to arrive.
                _ = check.tick() => {
                    if std::mem::replace(&mut was_closed, !channel.status().connected()) {
                        return Err(io::Error::other("the server has closed the channel").into());
                    }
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
        let (key, properties) = match message::encode(&request.message, frame_max) {
            Ok(encoded) => encoded,
            Err(why) => return request.fail(FailureKind::Rejected, why),
        };
        // Without `mandatory`, the server confirms and drops a message that no queue takes.
        let options = BasicPublishOptions {
            mandatory: true,
            immediate: false,
        };
        let (channel, exchange) = (channel.clone(), self.endpoint.exchange.clone());
        let payload = request.message.payload.clone();
        let confirmation = async move {
            let sent = channel.basic_publish(exchange, key, options, &payload, properties);
            sent.await?.await
        };
        confirms.push(request, confirmation.boxed());
    }
}

/// Whether the server's reason for closing a channel names this message. Only the text tells.
fn refusal(reason: &str, message: &WireMessage) -> Option<FailureKind> {
    if reason.contains(&format!("message size {} is larger", message.payload.len())) {
        return Some(FailureKind::Rejected);
    }
    let is_denied = reason.contains(&format!("access to topic '{}'", message.subject));
    is_denied.then_some(FailureKind::Unavailable)
}
