//! The status of an order as server-sent events.
//!
//! Events reach an instance only while it runs. So a stream begins with the status that ordering has, and events
//! only update it. If something goes wrong, the stream ends. The browser then connects again.

use axum::{
    extract::{Path, State},
    http::StatusCode,
    response::{
        IntoResponse, Response, Sse,
        sse::{Event, KeepAlive},
    },
};
use futures_util::{
    Stream, StreamExt,
    future::{BoxFuture, Shared},
    stream,
};
use outbox::{HandlerError, handler};
use tokio::sync::broadcast::{Receiver, Sender};

use super::ordering::Ordering;
use crate::events::{Status, StatusChanged};

#[derive(Clone)]
pub(super) struct Live {
    pub(super) changes: Sender<StatusChanged>,
    pub(super) ordering: Ordering,
    pub(super) stopping: Shared<BoxFuture<'static, ()>>,
}

/// Passes a change on to the streams of this instance.
#[handler(consumer = "pages")]
pub(super) async fn push(
    event: StatusChanged,
    changes: outbox::State<Sender<StatusChanged>>,
) -> Result<(), HandlerError> {
    // It fails only if no browser is connected.
    let _ = changes.send(event);
    Ok(())
}

pub(super) async fn watch(State(live): State<Live>, Path(id): Path<i64>) -> Response {
    // Subscribe first, so that no change falls between the read and the subscription.
    let changes = live.changes.subscribe();
    let statuses = match live.ordering.status(id).await {
        Ok(Some(status)) => stream::iter([status])
            .chain(later(changes, id, status))
            .boxed(),
        Ok(None) => return StatusCode::NOT_FOUND.into_response(),
        Err(error) => {
            tracing::warn!("could not read the status of order {id}: {error:#}");
            // After an error status, a browser would not connect again.
            stream::empty().boxed()
        }
    };
    let events = statuses
        .take_until(live.stopping)
        .map(|status| Event::default().json_data(status));
    Sse::new(events)
        .keep_alive(KeepAlive::default())
        .into_response()
}

/// The statuses of an order after `shown`. It skips events that come late or twice, and ends if it falls behind.
fn later(changes: Receiver<StatusChanged>, id: i64, shown: Status) -> impl Stream<Item = Status> {
    stream::unfold((changes, shown), move |(mut changes, shown)| async move {
        loop {
            let change = changes.recv().await.ok()?;
            if change.order_id == id && change.status > shown {
                return Some((change.status, (changes, change.status)));
            }
        }
    })
}
