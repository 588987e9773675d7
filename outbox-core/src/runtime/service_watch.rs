//! This periodic job puts the operators' overview into the metrics. So each problem that fails `outbox check` also fires an
//! alert, and the rules for problems exist only once.
//!
//! Each process with a recorder runs the job, because no process knows which of the others are scraped.

use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::{
    Health,
    broker::{Broker, ConsumerProgress},
    bus::Bus,
    error::BoxError,
    problem::Problem,
    store::RuntimeStore,
};

/// The part of the operators' overview that becomes metrics.
#[derive(Debug)]
pub struct ServiceState {
    /// The problems of the whole service. A part that cannot be read is a problem, too.
    pub problems: Vec<Problem>,
    /// The backlogs of the service's consumers, also of those that run in other processes. `None` if they could not be read.
    pub consumers: Option<Vec<ConsumerProgress>>,
}

/// A function that reads the operators' overview.
pub type ReadServiceState<S> = fn(Bus<S>, Broker) -> BoxFuture<'static, ServiceState>;

pub(super) struct ServiceWatch<S: RuntimeStore> {
    pub(super) bus: Bus<S>,
    pub(super) broker: Broker,
    pub(super) health: Health,
    pub(super) read: ReadServiceState<S>,
    /// The consumers whose gauge the last tick has set.
    pub(super) measured: Vec<String>,
}

impl<S: RuntimeStore> ServiceWatch<S> {
    pub(super) async fn tick(&mut self) -> Result<(), BoxError> {
        let metrics = self.bus.metrics();
        if !metrics.are_recorded() {
            return Ok(());
        }
        let state = (self.read)(self.bus.clone(), self.broker.clone()).await;
        self.health.set_service_problems(&state.problems);
        // During an outage the gauges keep their values. A 0 would end the user's alerts on them.
        let Some(consumers) = state.consumers else {
            return Ok(());
        };
        let names = Vec::from_iter(consumers.iter().map(|progress| progress.name.clone()));
        for gone in self.measured.iter().filter(|name| !names.contains(name)) {
            metrics.consumer_oldest(gone, Duration::ZERO);
        }
        for progress in &consumers {
            metrics.consumer_oldest(&progress.name, progress.oldest.unwrap_or_default());
        }
        self.measured = names;
        Ok(())
    }
}
