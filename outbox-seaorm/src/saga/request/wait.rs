//! Serves all callers of a process that wait for replies, with one loop. The loop runs only while a caller waits.
//!
//! The loop reads the callers' rows when a caller joins, and when a process has stored a reply. Where the database has
//! no notifications, the loop also polls.

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::Bytes;
use outbox_core::{
    error::{StoreError, StoreErrorKind},
    internal::Chain,
};
use sea_orm::DbErr;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use uuid::Uuid;

use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, padded, sql},
        id_pages::MAX_IDS,
        rows::SqlRow,
    },
    saga::row::{FAILED, REPLIED, REQUESTED},
    state::reply_waiters::{RequestState, StoredReply},
    task::spawn,
};

const READ: &str = "read the replies";
/// The shortest time between two polls. The time grows while no new caller joins, up to [`SLOWEST_POLL`].
const FASTEST_POLL: Duration = Duration::from_millis(10);
const SLOWEST_POLL: Duration = Duration::from_millis(250);
/// The time between two polls while notifications arrive. Such a poll is needed only if a notification was lost.
const POLL_WITH_NOTIFICATIONS: Duration = Duration::from_secs(2);
/// A process without a runtime keeps its listener for this long after the last caller. Each new listener would wake all
/// other processes with its test notification.
const KEEP_LISTENER: Duration = Duration::from_secs(60);

/// Waits until the request with this row is no longer [`RequestState::Waiting`].
pub(super) async fn outcome(store: &SeaOrm, row_id: Uuid) -> Arc<RequestState> {
    loop {
        let mut receiver = join(store, row_id);
        // The sender is dropped without an outcome only if the loop's task was cancelled. The caller then starts a new loop.
        if receiver.changed().await.is_ok() {
            return Arc::clone(&receiver.borrow());
        }
    }
}

/// Adds a caller, and starts the loop if it does not run.
fn join(store: &SeaOrm, row_id: Uuid) -> watch::Receiver<Arc<RequestState>> {
    let mut callers = store.inner.reply_waiters.0.lock();
    let new_channel = || watch::Sender::new(Arc::new(RequestState::Waiting));
    let receiver = callers
        .by_row
        .entry(row_id)
        .or_insert_with(new_channel)
        .subscribe();
    let is_served = callers.joined_at.replace(Instant::now()).is_some();
    drop(callers);
    if is_served {
        store.inner.subscriptions.replies_stored.notify_one();
    } else {
        let reply_loop = ReplyLoop {
            store: store.clone(),
            has_ended: false,
        };
        spawn(reply_loop.run());
    }
    receiver
}

struct ReplyLoop {
    store: SeaOrm,
    /// The loop has found no caller. A later caller starts a new loop.
    has_ended: bool,
}

impl ReplyLoop {
    async fn run(mut self) {
        let listener = self.store.listener();
        while let Some(row_ids) = self.awaited_rows() {
            let began = Instant::now();
            let pause = match self.serve(&row_ids).await {
                // Many callers make a read slow. The pause leaves half of the connection's time to other statements.
                Ok(()) => began.elapsed().min(SLOWEST_POLL),
                Err(error) => {
                    tracing::debug!(error = %Chain(&error), "the replies could not be read; trying again");
                    sleep(SLOWEST_POLL).await;
                    continue;
                }
            };
            let has_callers = !self.store.inner.reply_waiters.0.lock().by_row.is_empty();
            if has_callers {
                let stored = self.store.inner.subscriptions.replies_stored.notified();
                let _ = tokio::join!(timeout(self.poll_interval(), stored), sleep(pause));
            }
        }
        if listener
            .as_ref()
            .is_some_and(|task| Arc::strong_count(task) == 1)
        {
            sleep(KEEP_LISTENER).await;
        }
    }

    /// Returns the rows for which callers wait, or ends the loop if there is none.
    fn awaited_rows(&mut self) -> Option<Vec<Uuid>> {
        let mut callers = self.store.inner.reply_waiters.0.lock();
        callers.by_row.retain(|_, channel| !channel.is_closed());
        if callers.by_row.is_empty() {
            callers.joined_at = None;
            self.has_ended = true;
            return None;
        }
        Some(callers.by_row.keys().copied().collect())
    }

    /// Reads the rows, and answers each caller whose request no longer waits.
    async fn serve(&self, row_ids: &[Uuid]) -> Result<(), StoreError> {
        for page in row_ids.chunks(MAX_IDS) {
            let mut states = match read(&self.store, page).await {
                Err(error) if is_permanent(&error) => page
                    .iter()
                    .map(|id| (*id, RequestState::Unreadable))
                    .collect(),
                states => states?,
            };
            let mut callers = self.store.inner.reply_waiters.0.lock();
            for row_id in page {
                let state = states.remove(row_id).unwrap_or(RequestState::Unknown);
                if !matches!(state, RequestState::Waiting)
                    && let Some(channel) = callers.by_row.remove(row_id)
                {
                    channel.send_replace(Arc::new(state));
                }
            }
        }
        Ok(())
    }

    fn poll_interval(&self) -> Duration {
        if self.store.inner.notifier.is_receiving() {
            return POLL_WITH_NOTIFICATIONS;
        }
        let joined_at = self.store.inner.reply_waiters.0.lock().joined_at;
        let waited = joined_at.map(|at| at.elapsed()).unwrap_or_default();
        (waited / 8).clamp(FASTEST_POLL, SLOWEST_POLL)
    }
}

impl Drop for ReplyLoop {
    /// The task is cancelled if its Tokio runtime ends. Callers in other runtimes then start a new loop.
    fn drop(&mut self) {
        if !self.has_ended {
            let abandoned = std::mem::take(&mut *self.store.inner.reply_waiters.0.lock());
            drop(abandoned);
        }
    }
}

const fn is_permanent(error: &StoreError) -> bool {
    matches!(
        error.kind(),
        StoreErrorKind::Schema | StoreErrorKind::Configuration
    )
}

/// Reads the rows of requests. A row that does not exist is left out.
pub(super) async fn read(
    store: &SeaOrm,
    row_ids: &[Uuid],
) -> Result<HashMap<Uuid, RequestState>, StoreError> {
    let ids = Fragment::list(padded(row_ids));
    let select = sql!(
        "SELECT id, status, state, journal, request_tenant FROM {store.tables().saga} WHERE id IN ({ids})"
    );
    let read_row = |row: SqlRow<'_>| Ok((row.get("id")?, read_state(row)?));
    let rows = store.fetch(READ, store.statement(select), read_row).await?;
    Ok(rows.into_iter().collect())
}

fn read_state(row: SqlRow<'_>) -> Result<RequestState, DbErr> {
    let reply = || {
        let format: Option<Bytes> = row.get("journal")?;
        Ok::<_, DbErr>(StoredReply {
            // A row that was changed by hand must fail only its own caller, which finds no matching type.
            format: serde_json::from_slice(&format.unwrap_or_default()).unwrap_or_default(),
            payload: row.get::<Option<Bytes>>("state")?.unwrap_or_default(),
            tenant: row.get("request_tenant")?,
        })
    };
    Ok(match row.get::<String>("status")?.as_str() {
        REPLIED => RequestState::Replied(reply()?),
        FAILED => RequestState::Failed(reply()?),
        REQUESTED => RequestState::Waiting,
        // The request is the step of a saga, which gets the outcome.
        _ => RequestState::Unknown,
    })
}
