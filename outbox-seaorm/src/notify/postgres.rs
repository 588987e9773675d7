//! Sends and receives notifications with PostgreSQL's `NOTIFY` and `LISTEN`.
//!
//! Only a direct connection listens. Behind a pooler, the session's next client would get the notifications.

use std::{error::Error, time::Duration};

use outbox_core::{error::StoreError, store::RuntimeStore};
use sea_orm::Statement;
use sqlx::{
    Row as _,
    postgres::{PgListener, PgNotification},
};
use tokio::time::{sleep, timeout};

use super::{Notification, received::ListenerState};
use crate::{SeaOrm, db::dialect::sql, state::job_usage::MARK};

const SEND: &str = "notify other processes";
/// The channel on which a service announces its first cancellation. The payload is the name of the service.
const CANCELLATIONS: &str = "outbox_cancellations";
/// The longest wait for an answer of the server, and for the listener's own test notification.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// After this time without a notification, the listener tests whether notifications still arrive.
const TEST_AFTER: Duration = Duration::from_secs(60);
/// The pause after a failure, before the listener connects again.
const RETRY: Duration = Duration::from_secs(10);
/// PostgreSQL refuses a payload of this many bytes or more.
const PAYLOAD_LIMIT: usize = 8000;

/// Sends a notification. Its payload is the sender's id, followed by one line per queue. A payload without queues concerns
/// all queues, so a list that is too long is simply left out.
pub(super) async fn send(store: &SeaOrm, notification: Notification) -> Result<(), StoreError> {
    let notifier = &store.inner.notifier;
    let queues = std::mem::take(&mut *notifier.outgoing(notification).queues.lock());
    let mut payload = queues
        .iter()
        .fold(notifier.sender.clone(), |lines, queue| lines + "\n" + queue);
    if payload.len() >= PAYLOAD_LIMIT {
        payload.truncate(notifier.sender.len());
    }
    let statement = store.statement(sql!(
        "SELECT pg_notify(${notification.channel()}, ${payload})"
    ));
    store.query(SEND, statement).await.map(drop)
}

/// Returns the query that announces a cancellation, unless the service has one already. PostgreSQL serialises the commits of
/// transactions that notify, so later cancellations stay silent.
pub(super) fn first_cancellation(store: &SeaOrm) -> Statement {
    let is_own = store.service.owns("service");
    store.statement(sql!(
        "SELECT pg_notify('{CANCELLATIONS}', {store.service.literal()}) WHERE \
         (SELECT 1 FROM {store.tables().job} WHERE {is_own} AND kind = '{MARK}' ORDER BY is_delivered LIMIT 1) IS NULL"
    ))
}

/// Why the listener has ended.
enum ListenerEnd {
    /// The connection leads to a pooler, so the listener does not try again.
    Pooled,
    Disconnected,
}

/// Receives notifications, and connects again after each failure. Returns only if the connection leads to a pooler.
pub(super) async fn listen(store: SeaOrm) {
    loop {
        let ended = listen_until_failure(&store).await;
        store.set_receiving(ListenerState::NotReceiving);
        // While notifications arrive, the subscriptions sleep long between two polls. They are woken, so that they
        // change to the shorter interval.
        store.wake_for(Notification::Messages);
        match ended {
            Err(error) => tracing::debug!(%error, "no notifications of other processes for now"),
            Ok(ListenerEnd::Disconnected) => {}
            Ok(ListenerEnd::Pooled) => {
                tracing::info!(
                    "the connection to PostgreSQL goes through a pooler, so outbox does not use LISTEN: \
                     the relay and the consumers poll for the commits of other processes"
                );
                return;
            }
        }
        sleep(RETRY).await;
    }
}

/// Returns whether the listener is connected to PostgreSQL without a pooler. `name` is the unique part of the connection's
/// `application_name`.
///
/// Outbox must not listen through a pooler. The session would keep listening for its next client, whose driver takes a
/// notification for a protocol error.
///
/// The check resets `application_name` to the value with which the session was opened. A direct session was opened with
/// `name`, and keeps it. A pooler opens its sessions itself and passes each client's name on with `SET`, so there the
/// reset removes `name`.
async fn is_direct(listener: &mut PgListener, name: &str) -> Result<bool, sqlx::Error> {
    // The statements go in one message, so that a pooler runs both in the same session.
    let query = sqlx::raw_sql("RESET application_name; SHOW application_name");
    let rows = query.fetch_all(listener).await?;
    Ok(rows
        .iter()
        .any(|row| row.try_get(0).is_ok_and(|found: &str| found.contains(name))))
}

/// Listens on the monitor's connection, and returns when notifications no longer arrive.
async fn listen_until_failure(store: &SeaOrm) -> Result<ListenerEnd, Box<dyn Error + Send + Sync>> {
    let monitor = &store.connections.monitor;
    let listener = monitor.listener(ANSWER_TIMEOUT).await?;
    {
        let mut slot = listener.connection.lock().await;
        let connection = slot.as_mut().ok_or("the connection is broken")?;
        if !timeout(ANSWER_TIMEOUT, is_direct(connection, monitor.role())).await?? {
            return Ok(ListenerEnd::Pooled);
        }
        let channels = [
            Notification::Events.channel(),
            Notification::Messages.channel(),
            CANCELLATIONS,
        ];
        timeout(ANSWER_TIMEOUT, connection.listen_all(channels)).await??;
    }
    let _watching = store.inner.job_usage.watch();
    // A cancellation from before the `LISTEN` is found only by a query. Other services of the store, and this one after a
    // failure, repeat the query with their next poll.
    let _ = store.operator_state().await;
    loop {
        // A connection that the network has lost reports no error. So the listener tests the connection: it sends a
        // notification, and waits for it.
        send(store, Notification::Messages).await?;
        let Ok(Some(first)) = timeout(ANSWER_TIMEOUT, listener.receive()).await else {
            monitor.disconnect();
            return Ok(ListenerEnd::Disconnected);
        };
        dispatch(store, &first);
        store.set_receiving(ListenerState::Receiving);
        // All waiting tasks are woken, because notifications may have been lost before the test above succeeded. The
        // test may also have received another process's notification instead of its own.
        store.wake_for(Notification::Events);
        store.wake_for(Notification::Messages);
        while let Ok(received) = timeout(TEST_AFTER, listener.receive()).await {
            let Some(notification) = received else {
                return Ok(ListenerEnd::Disconnected);
            };
            dispatch(store, &notification);
        }
    }
}

/// Wakes the tasks that a received notification concerns.
fn dispatch(store: &SeaOrm, notification: &PgNotification) {
    if notification.channel() == CANCELLATIONS {
        store.inner.job_usage.announce(notification.payload());
        return;
    }
    let is_about_events = notification.channel() == Notification::Events.channel();
    let lines: Vec<_> = notification.payload().lines().collect();
    match lines.as_slice() {
        // This process has woken its own tasks when it committed.
        [sender, ..] if *sender == store.inner.notifier.sender => {}
        _ if is_about_events => store.wake_for(Notification::Events),
        [] | [_] => store.wake_for(Notification::Messages),
        [_sender, queues @ ..] => store.inner.subscriptions.wake(queues),
    }
}
