//! Keeps a client connected: one connection after the other.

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

/// How often time-outs are looked for.
const TICK: Duration = Duration::from_millis(250);
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(4);
/// A failure that goes on is logged again after this.
const LOG_EVERY: Duration = Duration::from_secs(30);

#[derive(Debug, Clone)]
pub(super) enum ClientState {
    /// The first attempt, or the first after a loss, is running.
    Connecting,
    Up(Arc<NatsConnection>),
    /// The last attempt failed.
    Down(Arc<DialError>),
}

/// Runs until the last [`Client`](super::Client) is gone.
pub(super) async fn supervise(mut dialer: Dialer, state: watch::Sender<ClientState>) {
    let mut pause = FIRST_PAUSE;
    let mut logged: Option<(String, Instant)> = None;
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
                let since = Instant::now();
                if serve(connected, &state).await {
                    return;
                }
                tracing::warn!(servers = %dialer.shown(), "the connection to NATS was lost");
                // A server that drops us at once is not to be asked again at once.
                pause = if since.elapsed() > LONGEST_PAUSE {
                    FIRST_PAUSE
                } else {
                    longer(pause)
                };
                state.send_replace(ClientState::Connecting);
            }
            Err(error) => {
                log(&error, &mut logged);
                // A refusal lasts until an operator acts, so ask slowly.
                let refused = error.kind == BrokerErrorKind::Configuration;
                pause = if refused {
                    pause.max(Duration::from_secs(1))
                } else {
                    pause
                };
                state.send_replace(ClientState::Down(Arc::new(error)));
                pause = longer(pause);
            }
        }
        tokio::select! {
            biased;
            () = state.closed() => return,
            () = tokio::time::sleep(pause) => {}
        }
    }
}

fn longer(pause: Duration) -> Duration {
    (pause * 2).min(LONGEST_PAUSE)
}

fn log(error: &DialError, logged: &mut Option<(String, Instant)>) {
    let text = chain(&BrokerError::from(error));
    if logged
        .as_ref()
        .is_none_or(|(known, at)| *known != text || at.elapsed() > LOG_EVERY)
    {
        tracing::warn!("{text}");
        *logged = Some((text, Instant::now()));
    }
}

/// Serves one connection until it ends. Returns `true` if the client is no longer used.
async fn serve(connected: Connected, state: &watch::Sender<ClientState>) -> bool {
    let Connected {
        connection,
        mut replies,
        mut events,
    } = connected;
    let connection = Arc::new(connection);
    state.send_replace(ClientState::Up(connection.clone()));
    let mut tick = tokio::time::interval(TICK);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let closed = state.closed();
    tokio::pin!(closed);
    let over = loop {
        tokio::select! {
            biased;
            message = replies.next() => match message {
                Some(message) => {
                    answer(&connection, &message);
                    answer_ready(&connection, &mut replies);
                }
                None => break false,
            },
            Some(event) = events.recv() => if !note(&connection, &event) {
                break false;
            },
            _ = tick.tick() => connection.multiplexer.expire(std::time::Instant::now()),
            () = &mut closed => break true,
        }
    };
    connection
        .multiplexer
        .close(&NatsRequestError::Disconnected);
    // The connection also ends for other holders of the client, since it knows no other server.
    let _ = connection.nats.force_reconnect().now_or_never();
    over
}

fn answer(connection: &NatsConnection, message: &Message) {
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

/// Answers what has arrived besides, without a round through `select!` for each.
fn answer_ready(connection: &NatsConnection, replies: &mut Subscriber) {
    for _ in 0..256 {
        match replies.next().now_or_never() {
            Some(Some(message)) => answer(connection, &message),
            _ => return,
        }
    }
}

/// Takes note of an event; `false` if the connection is over.
fn note(connection: &NatsConnection, event: &Event) -> bool {
    match event {
        Event::Disconnected | Event::Closed => return false,
        Event::ServerError(ServerError::Other(text)) => match violation::subject(text) {
            Some(subject) => {
                if connection.refuse(subject, &Arc::from(text.as_str())) {
                    tracing::error!("NATS refused a subject: {text}");
                }
            }
            None => tracing::warn!("NATS reported an error: {text}"),
        },
        Event::ServerError(error) => tracing::warn!("NATS reported an error: {error}"),
        Event::SlowConsumer(_) => {
            tracing::warn!("a subscription to NATS is slow: messages were dropped")
        }
        Event::LameDuckMode => tracing::info!("the NATS server is about to shut down"),
        _ => {}
    }
    true
}
