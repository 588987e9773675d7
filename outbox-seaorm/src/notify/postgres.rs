//! Notifications by LISTEN and NOTIFY.
//!
//! Only a direct connection listens. Behind a pooler, the session's next client would get the notifications.

use std::{error::Error, sync::atomic::Ordering, time::Duration};

use outbox_core::error::StoreError;
use sqlx::{Row as _, postgres::PgListener};
use tokio::time::{sleep, timeout};

use super::Notification;
use crate::SeaOrm;

const SEND: &str = "notify other processes";
/// How long a notification may take.
const ANSWER: Duration = Duration::from_secs(5);
/// After so long without one, it is tested whether they still arrive.
const SILENCE: Duration = Duration::from_secs(60);
/// The pause before it listens again.
const RETRY: Duration = Duration::from_secs(10);
/// PostgreSQL refuses a payload of so many bytes.
const PAYLOAD_LIMIT: usize = 8000;

/// The payload is the sender's id, and one line per queue. Without a queue, it concerns all queues.
pub(super) async fn send(store: &SeaOrm, notification: Notification) -> Result<(), StoreError> {
    let notifier = &store.inner.notifier;
    let queues = std::mem::take(&mut *notifier.outgoing(notification).queues.lock());
    let mut payload = queues
        .iter()
        .fold(notifier.sender.clone(), |lines, queue| lines + "\n" + queue);
    if payload.len() >= PAYLOAD_LIMIT {
        payload.truncate(notifier.sender.len());
    }
    let values = vec![notification.channel().into(), payload.into()];
    let statement = store.sql("SELECT pg_notify(?, ?)", values);
    store.query(SEND, statement).await.map(drop)
}

/// Why the listener has ended.
enum End {
    Pooled,
    Disconnected,
}

pub(super) async fn listen(store: SeaOrm) {
    loop {
        let ended = hear(&store).await;
        store
            .inner
            .notifier
            .receiving
            .store(false, Ordering::Relaxed);
        store.heard(Notification::Messages);
        match ended {
            Err(error) => tracing::debug!(%error, "no notifications of other processes for now"),
            Ok(End::Disconnected) => {}
            Ok(End::Pooled) => {
                tracing::info!(
                    "the connection to PostgreSQL goes through a pooler, so outbox does not use LISTEN: the relay and the consumers poll for the commits of other processes"
                );
                return;
            }
        }
        sleep(RETRY).await;
    }
}

/// Whether PostgreSQL has started this session for the connection whose `application_name` has the unique `name`.
///
/// A pooler's session would keep listening for its next client, whose driver takes a notification for a protocol error.
/// `RESET` returns to the value of the session's startup message. A pooler writes that message itself, and passes the
/// name of each client on with `SET`. So `RESET` also removes our name from a pooled session.
async fn is_direct(listener: &mut PgListener, name: &str) -> Result<bool, sqlx::Error> {
    // One message, so that both statements run in the same session.
    let rows = sqlx::raw_sql("RESET application_name; SHOW application_name");
    let rows = rows.fetch_all(listener).await?;
    Ok(rows
        .iter()
        .any(|row| row.try_get(0).is_ok_and(|found: &str| found.contains(name))))
}

/// Returns when notifications do not arrive any more.
async fn hear(store: &SeaOrm) -> Result<End, Box<dyn Error + Send + Sync>> {
    let monitor = &store.connections.monitor;
    let listener = monitor.listener(ANSWER).await?;
    {
        let mut connection = listener.connection.lock().await;
        let connection = connection.as_mut().ok_or("the connection is broken")?;
        if !timeout(ANSWER, is_direct(connection, monitor.role())).await?? {
            return Ok(End::Pooled);
        }
        let channels = [Notification::Events, Notification::Messages].map(Notification::channel);
        timeout(ANSWER, connection.listen_all(channels)).await??;
    }
    loop {
        // A dead connection reports no error.
        send(store, Notification::Messages).await?;
        let Ok(Some(_)) = timeout(ANSWER, listener.receive()).await else {
            monitor.disconnect();
            return Ok(End::Disconnected);
        };
        store
            .inner
            .notifier
            .receiving
            .store(true, Ordering::Relaxed);
        store.heard(Notification::Events);
        store.heard(Notification::Messages);
        while let Ok(heard) = timeout(SILENCE, listener.receive()).await {
            let Some(notification) = heard else {
                return Ok(End::Disconnected);
            };
            let is_of_events = notification.channel() == Notification::Events.channel();
            match Vec::from_iter(notification.payload().lines()).as_slice() {
                [sender, ..] if *sender == store.inner.notifier.sender => {}
                _ if is_of_events => store.heard(Notification::Events),
                [] | [_] => store.heard(Notification::Messages),
                [_, queues @ ..] => store.inner.subscriptions.wake(queues),
            }
        }
    }
}
