//! Publishes with confirmations. One task owns the connection, and connects again when it ends.

use std::{
    collections::VecDeque,
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::{FutureExt, StreamExt, stream::BoxStream};
use lapin::{
    Channel, Event,
    options::{BasicPublishOptions, ConfirmSelectOptions},
};
use outbox_core::broker::{
    BrokerError, BrokerErrorKind, FailureKind, PublishAck, PublishFailure, Publisher, WireMessage,
};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::AbortHandle,
    time::{interval, sleep, timeout},
};

use super::{
    confirms::{Confirms, Request},
    connection::{Connection, Endpoint, TIMEOUT, within_timeout},
    message,
};

/// The pause after a failed attempt to connect.
const RETRY: Duration = Duration::from_millis(500);

/// Publishes to a [`RabbitMq`](super::RabbitMq) over its own connection. Dropping it closes the connection.
#[derive(Debug)]
pub struct RabbitMqPublisher {
    exchange: Arc<str>,
    requests: mpsc::UnboundedSender<Request>,
    state: watch::Receiver<State>,
    /// RabbitMQ gives messages no numbers, so the confirmed ones are counted.
    confirmed: Arc<AtomicU64>,
    task: AbortHandle,
}

#[derive(Debug, Default)]
struct State {
    connection: Option<u64>,
    /// Why nothing can be published now.
    obstacle: Option<PublishFailure>,
}

impl RabbitMqPublisher {
    pub(super) async fn start(endpoint: Arc<Endpoint>) -> Result<Self, BrokerError> {
        let first = match Box::pin(Session::open(&endpoint)).await {
            Err(error) if error.kind() != BrokerErrorKind::Unavailable => return Err(error),
            first => first,
        };
        let (requests, receiver) = mpsc::unbounded_channel();
        let (sender, mut state) = watch::channel(State::default());
        let exchange = endpoint.exchange.as_str().into();
        let task = tokio::spawn(run(endpoint, first, receiver, sender)).abort_handle();
        let _ = state.changed().await;
        Ok(Self {
            exchange,
            requests,
            state,
            confirmed: Arc::default(),
            task,
        })
    }
}

impl Drop for RabbitMqPublisher {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Publisher for RabbitMqPublisher {
    fn publish(
        &self,
        message: WireMessage,
    ) -> impl Future<Output = Result<PublishAck, PublishFailure>> + Send + 'static {
        let (requests, state) = (self.requests.clone(), self.state.clone());
        let (stream, confirmed) = (Arc::clone(&self.exchange), Arc::clone(&self.confirmed));
        async move {
            let obstacle = || state.borrow().obstacle.clone().map_or(Ok(()), Err);
            obstacle()?;
            let (reply, answer) = oneshot::channel();
            let _ = requests.send(Request { message, reply });
            let Ok(Ok(answer)) = timeout(TIMEOUT, answer).await else {
                obstacle()?;
                let why = format!("RabbitMQ has not confirmed the event within {TIMEOUT:?}");
                return Err(PublishFailure::new(FailureKind::TimedOut, why));
            };
            answer.map(|()| PublishAck {
                stream,
                sequence: confirmed.fetch_add(1, Ordering::Relaxed) + 1,
                duplicate: false,
            })
        }
    }

    fn connection(&self) -> Option<u64> {
        self.state.borrow().connection
    }
}

async fn run(
    endpoint: Arc<Endpoint>,
    mut opened: Result<Session, BrokerError>,
    mut requests: mpsc::UnboundedReceiver<Request>,
    state: watch::Sender<State>,
) {
    for number in 1.. {
        let mut unanswered = VecDeque::new();
        let (why, pause) = match opened {
            Ok(mut session) => {
                state.send_replace(State {
                    connection: Some(number),
                    obstacle: None,
                });
                let error = session.serve(&endpoint, &mut requests, &mut unanswered, &state);
                (endpoint.error("publish", &error.await), Duration::ZERO)
            }
            Err(error) => (error, RETRY),
        };
        let failure = PublishFailure::new(FailureKind::Disconnected, why.to_string());
        // Before the replies, so that the relay sees that the connection has ended.
        state.send_replace(State {
            connection: None,
            obstacle: Some(failure.clone()),
        });
        let waiting = std::iter::from_fn(|| requests.try_recv().ok());
        for request in unanswered.into_iter().chain(waiting) {
            let _ = request.reply.send(Err(failure.clone()));
        }
        sleep(pause).await;
        opened = Session::open(&endpoint).await;
    }
}

/// A connection with a channel in confirm mode.
struct Session {
    connection: Connection,
    channel: Channel,
    events: BoxStream<'static, Event>,
}

impl Session {
    async fn open(endpoint: &Endpoint) -> Result<Self, BrokerError> {
        let opening = within_timeout(async {
            let connection = endpoint.connect("publisher").await?;
            let events = connection.events_listener().boxed();
            let channel = open_channel(&connection).await?;
            endpoint.declare_exchange(&channel).await?;
            Ok(Self {
                connection,
                channel,
                events,
            })
        });
        let opened = opening.await;
        opened.map_err(|error| endpoint.error("connect", &error))
    }

    /// Publishes until the connection is of no more use. `unanswered` then has the messages that were in flight.
    async fn serve(
        &mut self,
        endpoint: &Endpoint,
        requests: &mut mpsc::UnboundedReceiver<Request>,
        unanswered: &mut VecDeque<Request>,
        state: &watch::Sender<State>,
    ) -> lapin::Error {
        loop {
            let mut confirms = Confirms::default();
            for request in unanswered.drain(..) {
                self.send(endpoint, request, &mut confirms);
            }
            let closed = self.until_closed(endpoint, requests, &mut confirms, state);
            let error = closed.await;
            // The server closes the channel for one bad message. The others go again, on a new channel.
            let (reason, mut has_cause) = (error.to_string(), false);
            for request in confirms.into_requests() {
                match refusal(&reason, &request.message) {
                    Some(kind) => {
                        has_cause = true;
                        request.fail(kind, &format!("RabbitMQ refused the event: {reason}"));
                    }
                    None => unanswered.push_back(request),
                }
            }
            if !has_cause {
                return error;
            }
            match within_timeout(open_channel(&self.connection)).await {
                Ok(channel) => self.channel = channel,
                Err(error) => return error,
            }
        }
    }

    async fn until_closed(
        &mut self,
        endpoint: &Endpoint,
        requests: &mut mpsc::UnboundedReceiver<Request>,
        confirms: &mut Confirms,
        state: &watch::Sender<State>,
    ) -> lapin::Error {
        let (mut check, mut was_closed) = (interval(Duration::from_secs(1)), false);
        let mut batch = Vec::new();
        loop {
            tokio::select! {
                biased;
                () = poll_fn(|cx| confirms.poll(cx)) => {}
                Some(event) = self.events.next() => match event {
                    Event::Error(error) => return error,
                    Event::ConnectionBlocked(reason) => {
                        let why = format!("RabbitMQ blocks publishers because of a resource alarm: {reason}");
                        let failure = PublishFailure::new(FailureKind::Unavailable, why);
                        state.send_modify(|state| state.obstacle = Some(failure));
                    }
                    Event::ConnectionUnblocked => state.send_modify(|state| state.obstacle = None),
                    _ => {}
                },
                // A close without an error code has no event. An event gets one interval to arrive.
                _ = check.tick() => {
                    if std::mem::replace(&mut was_closed, !self.channel.status().connected()) {
                        return std::io::Error::other("the server has closed the channel").into();
                    }
                }
                1.. = requests.recv_many(&mut batch, 1024) => {
                    batch.drain(..).for_each(|request| self.send(endpoint, request, confirms));
                }
            }
        }
    }

    fn send(&self, endpoint: &Endpoint, request: Request, confirms: &mut Confirms) {
        let frame_max = self.connection.configuration().frame_max() as usize;
        let (key, properties) = match message::encode(&request.message, frame_max) {
            Ok(encoded) => encoded,
            Err(why) => return request.fail(FailureKind::Rejected, &why),
        };
        // Without `mandatory`, the server confirms and drops a message that no queue takes.
        let options = BasicPublishOptions {
            mandatory: true,
            ..BasicPublishOptions::default()
        };
        let (channel, exchange) = (self.channel.clone(), endpoint.exchange.clone());
        let payload = request.message.payload.clone();
        let confirmation = async move {
            let sent = channel.basic_publish(exchange, key, options, &payload, properties);
            sent.await?.await
        };
        confirms.push(request, confirmation.boxed());
    }
}

async fn open_channel(connection: &Connection) -> lapin::Result<Channel> {
    let channel = connection.create_channel().await?;
    let options = ConfirmSelectOptions::default();
    channel.confirm_select(options).await?;
    Ok(channel)
}

/// Whether the server's reason for closing a channel names this message. Only the text tells.
fn refusal(reason: &str, message: &WireMessage) -> Option<FailureKind> {
    if reason.contains(&format!("message size {} is larger", message.payload.len())) {
        return Some(FailureKind::Rejected);
    }
    let is_denied = reason.contains(&format!("access to topic '{}'", message.subject));
    is_denied.then_some(FailureKind::Unavailable)
}
