//! The event that everything is measured with.

use outbox::{Bus, IntegrationEvent};
use serde::{Deserialize, Serialize};

use crate::traffic::driver::{BODY, Outcome};

/// About 256 bytes of JSON.
#[derive(Debug, Clone, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "bench.placed", key = key)]
pub(crate) struct Placed {
    pub(crate) number: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    body: String,
}

impl Placed {
    /// The event has one of so many ordering keys, or none if `keys` is zero.
    pub(crate) fn new(number: u64, keys: usize) -> Self {
        Self {
            number,
            key: (keys > 0).then(|| format!("key-{}", fastrand::usize(..keys))),
            body: "x".repeat(BODY),
        }
    }
}

pub(crate) async fn publish_many(bus: &Bus, events: usize, keys: usize) -> Outcome {
    for first in (0..events).step_by(1000) {
        let page = (first..events.min(first + 1000)).map(|number| Placed::new(number as u64, keys));
        let tx = bus.begin().await?;
        bus.publish_all(&tx, &Vec::from_iter(page)).await?;
        tx.commit().await?;
    }
    Ok(())
}
