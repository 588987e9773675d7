//! Creates a runtime, and gives it the operators' overview for its metrics. `admin` imports `bus`, so this cannot be a part of `bus`.

use futures_util::future::BoxFuture;
use outbox_core::{Broker, internal::ServiceState};

use crate::{Bus, Runtime, SeaOrm};

impl Bus {
    /// Creates a runtime. A process that only publishes does not need one.
    pub fn runtime(&self) -> Runtime {
        Runtime(self.0.runtime(self.broker(), read_service_state))
    }
}

fn read_service_state(
    bus: outbox_core::Bus<SeaOrm>,
    broker: Broker,
) -> BoxFuture<'static, ServiceState> {
    Box::pin(async move {
        let overview = Bus(bus).admin().broker(broker).overview().await;
        let consumers = overview.consumers.into_iter();
        let backlogs = consumers.filter_map(|consumer| consumer.progress).collect();
        ServiceState {
            problems: overview.problems,
            consumers: overview.has_read_backlogs.then_some(backlogs),
        }
    })
}
