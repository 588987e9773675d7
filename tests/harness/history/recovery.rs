//! Checks that each service handles new orders again after a fault, without help from the test.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

use super::{service::Service, world::World};

/// The time for a lease and an ack wait to end, one after the other, on a busy machine.
pub(super) const RECOVERY: Duration = Duration::from_secs(60);

/// The next fault can strike for so long before the services have recovered, so that faults overlap.
pub(super) const OVERLAP: Duration = Duration::from_secs(4);

/// The services that have had no new effect since a fault.
#[derive(Debug)]
pub(super) struct Recovery {
    fault: String,
    pub(super) since: Instant,
    /// The number of each service's effects after the fault. `None` until the database answers.
    effects: BTreeMap<Service, Option<i64>>,
}

impl Recovery {
    pub(super) fn after(fault: String, world: &World) -> Self {
        Self {
            fault,
            since: Instant::now(),
            effects: world.services().iter().map(|it| (*it, None)).collect(),
        }
    }

    /// Counts the effects again. Returns whether all services have recovered.
    pub(super) async fn is_complete(&mut self, world: &World) -> bool {
        for (service, before) in std::mem::take(&mut self.effects) {
            let own = format!("effects WHERE service = '{service}'");
            let now = world.count(service, "*", &own).await.ok();
            if before.is_none() || now <= before {
                self.effects.insert(service, before.or(now));
            }
        }
        self.effects.is_empty()
    }

    pub(super) fn violation(&self) -> String {
        let services = Vec::from_iter(self.effects.keys());
        format!(
            "{services:?}: no new effect for {RECOVERY:?} after {}",
            self.fault
        )
    }
}
