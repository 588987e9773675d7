//! The callers of this process that wait for a reply. `saga/request/wait.rs` has the loop that serves them.

use std::{collections::HashMap, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{sync::watch, time::Instant};
use uuid::Uuid;

/// What the row of a request says.
#[derive(Debug)]
pub(crate) enum RequestState {
    /// No committed row exists.
    Unknown,
    Waiting,
    Replied(StoredReply),
    /// The request has become a dead letter. The reply is its announcement.
    Failed(StoredReply),
    /// The table cannot be read, and waiting will not change that.
    Unreadable,
}

/// The first outcome of a request.
#[derive(Debug)]
pub(crate) struct StoredReply {
    pub(crate) format: ReplyFormat,
    pub(crate) payload: Bytes,
    /// The hash of the request's tenant.
    pub(crate) tenant: Option<Uuid>,
}

/// What is needed to decode a reply's payload. The column `journal` has it as JSON.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ReplyFormat {
    pub(crate) event_type: String,
    pub(crate) version: u16,
}

#[derive(Debug, Default)]
pub(crate) struct ReplyWaiters(pub(crate) Mutex<AwaitedRequests>);

#[derive(Debug, Default)]
pub(crate) struct AwaitedRequests {
    /// One channel per row. Each caller has a receiver.
    pub(crate) by_row: HashMap<Uuid, watch::Sender<Arc<RequestState>>>,
    /// The time at which the latest caller began to wait. This is `None` while no loop runs.
    pub(crate) joined_at: Option<Instant>,
}
