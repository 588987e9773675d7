//! Notifications by SQLite's counter of commits, which all processes share.

use std::{sync::atomic::Ordering, time::Duration};

use sqlx::ConnectOptions as _;
use tokio::time::sleep;

use super::Notification;
use crate::SeaOrm;

/// How often the counter is read. That takes some microseconds.
const LOOK: Duration = Duration::from_millis(10);
/// The pause after a failure.
const RETRY: Duration = Duration::from_secs(10);

pub(super) async fn listen(store: SeaOrm) {
    loop {
        if let Err(error) = watch(&store).await {
            tracing::debug!(%error, "commits of other processes are not noticed at once for now");
        }
        store
            .inner
            .notifier
            .receiving
            .store(false, Ordering::Relaxed);
        sleep(RETRY).await;
    }
}

/// Looks until that fails.
async fn watch(store: &SeaOrm) -> Result<(), sqlx::Error> {
    let user = store.connections.user().get_sqlite_connection_pool();
    let connect = (*user.connect_options())
        .clone()
        .disable_statement_logging();
    let mut connection = connect.connect().await?;
    let mut last = None;
    loop {
        // It changes with each commit of another connection, in this process or another one.
        let version: i64 = sqlx::query_scalar("PRAGMA data_version")
            .fetch_one(&mut connection)
            .await?;
        if last.replace(version) != Some(version) {
            store
                .inner
                .notifier
                .receiving
                .store(true, Ordering::Relaxed);
            store.heard(Notification::Events);
            store.heard(Notification::Messages);
        }
        sleep(LOOK).await;
    }
}
