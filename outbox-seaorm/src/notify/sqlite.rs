//! Notices the commits of other processes by polling SQLite's counter of commits.

use std::time::Duration;

use sqlx::ConnectOptions as _;
use tokio::time::sleep;

use super::{Notification, received::ListenerState};
use crate::SeaOrm;

/// The pause between two reads of the counter. It can be short, because a read takes only microseconds.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The pause after a failure, before the counter is watched again.
const RETRY: Duration = Duration::from_secs(10);

pub(super) async fn listen(store: SeaOrm) {
    loop {
        if let Err(error) = watch(&store).await {
            tracing::debug!(%error, "commits of other processes are not noticed at once for now");
        }
        store.set_receiving(ListenerState::NotReceiving);
        sleep(RETRY).await;
    }
}

/// Watches the counter on a separate connection. Returns only after an error.
async fn watch(store: &SeaOrm) -> Result<(), sqlx::Error> {
    let user = store.connections.user().get_sqlite_connection_pool();
    let connect = (*user.connect_options())
        .clone()
        .disable_statement_logging();
    let mut connection = connect.connect().await?;
    let mut last = None;
    loop {
        // `data_version` changes with each commit of another connection, in this process or in another one.
        let version: i64 = sqlx::query_scalar("PRAGMA data_version")
            .fetch_one(&mut connection)
            .await?;
        if last.replace(version) != Some(version) {
            store.set_receiving(ListenerState::Receiving);
            // The counter does not say what was committed, so both kinds of waiters are woken.
            store.wake_for(Notification::Events);
            store.wake_for(Notification::Messages);
        }
        sleep(POLL_INTERVAL).await;
    }
}
