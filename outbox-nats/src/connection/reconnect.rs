//! Keeps a client connected. One task opens a connection, serves it until it is lost, and opens the next one.
//!
//! | state | meaning | next state |
//! |---|---|---|
//! | `Connecting` | No attempt has ended since the start, or since the last connection was lost | `Up` or `Down` |
//! | `Up` | The connection works | `Connecting` |
//! | `Down` | The last attempt has failed. The task tries again after a growing pause | `Up` or `Down` |

use std::{sync::Arc, time::Duration};

use async_nats::{Event, Message, ServerError, StatusCode, Subscriber};
use futures_util::{FutureExt, StreamExt};
use outbox_core::broker::{BrokerError, BrokerErrorKind};
use tokio::{
    sync::watch,
    time::{Instant, MissedTickBehavior},
};

use super::{
    connect::{Connected, DialError, Dialer},
    multiplexer::{NatsRequestError, Reply},
    single::NatsConnection,
    violation,
};
use crate::text::chain;

/// The interval at which open requests are checked for a passed deadline.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(250);
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(4);
/// The time after which an unchanged failure to connect is logged again.
const LOG_EVERY: Duration = Duration::from_secs(30);

#[derive(Debug, Clone)]
pub(super) enum ClientState {
    /// The first attempt to connect is under way, after the start or after a lost connection.
    Connecting,
    Up(Arc<NatsConnection>),
    /// The last attempt failed.
    Down(Arc<DialError>),
}

/// Why [`serve`] has stopped serving a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ServeEnd {
    ConnectionLost,
    /// The last handle of the client was dropped, so no new connection is needed.
    ClientDropped,
}

/// The last failure to connect that was logged.
struct LoggedFailure {
    text: String,
    at: Instant,
}

/// Connects and reconnects until the last [`ReconnectingClient`](super::ReconnectingClient) is dropped.
pub(super) async fn supervise(mut dialer: Dialer, state: watch::Sender<ClientState>) {
    let mut pause = FIRST_PAUSE;
    let mut logged = None;
    loop {
        let dialed = tokio::select! {
            biased;
            () = state.closed() => return,
            dialed = dialer.dial() => dialed,
        };
        match dialed {
            Ok(connected) => {
                let server = connected.connection.nats.server_info();
                tracing::info!(server = %server.server_name, version = %server.version, "connected to NATS");
                logged = None;
                let connected_at = Instant::now();
                if serve(connected, &state).await == ServeEnd::ClientDropped {
                    return;
                }
                tracing::warn!(servers = %dialer.display_addresses(), "the connection to NATS was lost");
                // The pause grows after a short-lived connection, so a server that drops each connection is not
                // flooded.
                pause = if connected_at.elapsed() > LONGEST_PAUSE {
                    FIRST_PAUSE
                } else {
                    doubled(pause)
                };
                state.send_replace(ClientState::Connecting);
            }
            Err(error) => {
                log_failure(&error, &mut logged);
                // Wrong credentials or settings last until an operator acts, so fast retries are useless.
                if error.kind == BrokerErrorKind::Configuration {
                    pause = pause.max(Duration::from_secs(1));
                }
                state.send_replace(ClientState::Down(Arc::new(error)));
                pause = doubled(pause);
            }
        }
        tokio::select! {
            biased;
            () = state.closed() => return,
            () = tokio::time::sleep(pause) => {}
        }
    }
}

fn doubled(pause: Duration) -> Duration {
    (pause * 2).min(LONGEST_PAUSE)
}

/// Logs a failure to connect, unless the same failure was logged recently.
fn log_failure(error: &DialError, logged: &mut Option<LoggedFailure>) {
    let text = chain(&BrokerError::from(error));
    let is_due = logged
        .as_ref()
        .is_none_or(|last| last.text != text || last.at.elapsed() > LOG_EVERY);
    if is_due {
        tracing::warn!("{text}");
        *logged = Some(LoggedFailure {
            text,
            at: Instant::now(),
        });
    }
}

/// Passes a connection's replies to their requests, and fails the requests whose deadline has passed. Returns when the
/// connection ends, or when the last handle of the client is dropped.
async fn serve(connected: Connected, state: &watch::Sender<ClientState>) -> ServeEnd {
    let Connected {
        connection,
        mut replies,
        mut events,
    } = connected;
    let connection = Arc::new(connection);
    state.send_replace(ClientState::Up(connection.clone()));
    let mut tick = tokio::time::interval(EXPIRY_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let closed = state.closed();
    tokio::pin!(closed);
    let end = loop {
        tokio::select! {
            biased;
            message = replies.next() => match message {
                Some(message) => {
                    dispatch_reply(&connection, &message);
                    dispatch_buffered_replies(&connection, &mut replies);
                }
                None => break ServeEnd::ConnectionLost,
            },
            Some(event) = events.recv() => match event {
                Event::Disconnected | Event::Closed => break ServeEnd::ConnectionLost,
                event => handle_event(&connection, &event),
            },
            _ = tick.tick() => connection.multiplexer.expire(std::time::Instant::now()),
            () = &mut closed => break ServeEnd::ClientDropped,
        }
    };
    connection
        .multiplexer
        .close(&NatsRequestError::Disconnected);
    // `force_reconnect` closes the socket, even if subscriptions still refer to the connection. No new connection
    // follows, because `Dialer::dial` has removed the addresses of the servers from async-nats.
    let _ = connection.nats.force_reconnect().now_or_never();
    end
}

fn dispatch_reply(connection: &NatsConnection, message: &Message) {
    let Some(token) = message.subject.strip_prefix(connection.inbox.as_str()) else {
        return;
    };
    let reply = if message.status == Some(StatusCode::NO_RESPONDERS) {
        Err(NatsRequestError::NoResponders)
    } else {
        Ok(Reply {
            payload: message.payload.clone(),
        })
    };
    connection.multiplexer.resolve(token, reply);
}

/// Dispatches the replies that have already arrived, which saves one pass through `select!` per reply.
fn dispatch_buffered_replies(connection: &NatsConnection, replies: &mut Subscriber) {
    for _ in 0..256 {
        match replies.next().now_or_never() {
            Some(Some(message)) => dispatch_reply(connection, &message),
            _ => return,
        }
    }
}

/// Logs an event of a live connection, and records a denied permission.
fn handle_event(connection: &NatsConnection, event: &Event) {
    match event {
        Event::ServerError(ServerError::Other(text)) => match violation::subject(text) {
            Some(subject) => {
                // The permission for a temporary consumer is optional. An operation that needs it reports its own error.
                let is_optional = subject
                    .rsplit_once('.')
                    .is_some_and(|(request, _)| request.ends_with(".CONSUMER.CREATE"));
                if connection.record_denial(subject, &Arc::from(text.as_str())) && !is_optional {
                    tracing::error!("NATS refused a subject: {text}");
                }
            }
            None => {
                // `ErrTooManySubs` in the server's `errors.go`.
                if text.contains("maximum subscriptions") {
                    connection.record_limit(text);
                }
                tracing::warn!("NATS reported an error: {text}");
            }
        },
        Event::ServerError(error) => tracing::warn!("NATS reported an error: {error}"),
        Event::SlowConsumer(_) => {
            tracing::warn!("a subscription to NATS is slow: messages were dropped")
        }
        Event::LameDuckMode => tracing::info!("the NATS server is about to shut down"),
        _ => {}
    }
}
