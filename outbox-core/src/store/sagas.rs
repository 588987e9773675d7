//! This module defines what a runtime knows about the table of sagas and requests. The store has everything else.

use std::{collections::BTreeMap, time::Duration};

use serde::Serialize;

use crate::serde_time;

/// The rows of `outbox_saga` that a runtime writes, and therefore prunes with its own `inbox_retention`.
#[derive(Debug, Clone, Default)]
pub struct SagaRows {
    /// The names of the sagas that the runtime's handlers take.
    pub sagas: BTreeMap<&'static str, CanReadState>,
    /// The names of the consumers with such handlers.
    pub consumers: Vec<String>,
    /// Whether a consumer of the runtime stores the replies to the service's requests.
    pub has_requests: bool,
}

/// A function that returns whether this build can read the stored state of a saga.
pub type CanReadState = fn(&[u8]) -> bool;

/// What the row of a request says about an event that opens or closes the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tracked {
    /// The event is new, and must be written.
    New,
    /// The same request was sent before, or the request already has its outcome. The event must not be written.
    Repeated,
    /// Another request has the event's id.
    ReusedId,
}

/// The open sagas of one name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct OpenSagas {
    /// The name in `#[saga(name = ..)]`.
    pub name: String,
    /// The number of open sagas, counted up to 10,000.
    pub count: u64,
    /// The time since the oldest of them has started.
    #[serde(with = "serde_time")]
    pub oldest: Duration,
}

impl OpenSagas {
    /// Creates the value from its fields.
    #[must_use]
    pub const fn new(name: String, count: u64, oldest: Duration) -> Self {
        Self {
            name,
            count,
            oldest,
        }
    }
}
