//! Watches the backlogs of a service's consumers that are paused, behind, or without a process.

use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::{Instant, timeout};

use crate::{
    Health,
    broker::{Broker, BrokerError, ConsumerProgress},
    error::StoreError,
    health::expiry,
    periods::Periods,
    problem::Problem,
    store::{ConsumerDescription, Expiry, Process, RuntimeStore},
    telemetry::Chain,
};

/// The interval while a consumer is paused, and its messages can expire.
const EVERY_WHILE_PAUSED: Duration = Duration::from_secs(4);
const BROKER_TIMEOUT: Duration = Duration::from_secs(5);

/// Asks the broker only while there is a reason, so that an idle service causes no load.
pub(super) struct ConsumerWatch {
    broker: Broker,
    own: Vec<ConsumerDescription>,
    /// Whether the broker can delete messages that are not handled.
    can_expire: bool,
    /// Whether the last observation has left something to follow. A new runtime continues the checkpoints of its predecessor.
    follows: bool,
    inactive: Vec<String>,
    observed_at: Option<Instant>,
    pub(super) problems: Vec<Problem>,
}

impl ConsumerWatch {
    pub(super) fn new(broker: Broker, own: Vec<ConsumerDescription>) -> Self {
        let can_expire = matches!(broker, Broker::Direct(_));
        Self {
            broker,
            can_expire,
            follows: can_expire && !own.is_empty(),
            own,
            inactive: Vec::new(),
            observed_at: None,
            problems: Vec::new(),
        }
    }

    /// Finds the consumers that none of the service's `processes` runs.
    pub(super) fn set_processes(&mut self, processes: &[&Process]) {
        let is_active = |name: &str| {
            let mut recent = processes
                .iter()
                .filter(|it| it.heartbeat_age < Periods::current().inactive);
            recent.any(|process| process.consumer(name).is_some())
        };
        let consumers = processes.iter().flat_map(|it| &it.description.consumers);
        let mut names: Vec<_> = consumers.map(|consumer| consumer.name.clone()).collect();
        names.sort_unstable();
        names.dedup();
        names.retain(|name| !is_active(name));
        if names != self.inactive {
            (self.inactive, self.observed_at) = (names, None);
        }
    }

    /// Updates the problems, if an observation is due.
    pub(super) async fn observe(&mut self, store: &impl RuntimeStore, health: &Health) {
        let own = health.report().consumers;
        let paused = own.iter().filter(|it| it.paused_by.is_some());
        let paused: Vec<_> = paused.map(|it| it.name.as_str()).collect();
        let mut backlogs = own.iter().filter_map(|it| it.backlog);
        let has_backlog = backlogs.any(|it| it.pending + it.ack_pending > 0);
        let has_reason = self.follows
            || !(paused.is_empty() && self.inactive.is_empty())
            || self.can_expire && has_backlog;
        if !has_reason {
            return self.problems.clear();
        }
        let every = match self.can_expire && !paused.is_empty() {
            true => Periods::current().consumer_watch.min(EVERY_WHILE_PAUSED),
            false => Periods::current().consumer_watch,
        };
        if self.observed_at.is_some_and(|at| at.elapsed() < every) {
            return;
        }
        self.observed_at = Some(Instant::now());
        let progress = timeout(BROKER_TIMEOUT, self.progress(store)).await;
        let Some(progress) = progress.ok().and_then(Result::ok) else {
            self.problems = self
                .inactive
                .iter()
                .map(|name| inactive(name, None))
                .collect();
            return;
        };
        self.problems.clear();
        let mut at_risk = Vec::new();
        for consumer in &progress {
            let (name, count) = (&consumer.name, consumer.pending + consumer.ack_pending);
            let (is_paused, runs) = (paused.contains(&&**name), !self.inactive.contains(name));
            if is_paused || !runs {
                health.sample_backlog(name, count);
            }
            if !runs && count > 0 {
                self.problems.push(inactive(name, Some(count)));
            }
            let expiring = expiry::expiring(consumer, is_paused, runs);
            // A purge or a size limit deletes messages, too.
            let is_behind =
                is_paused || !runs || consumer.oldest > Some(Periods::current().consumer_watch);
            if expiring.is_some() || count > 0 && is_behind {
                at_risk.push(name.as_str());
            }
            self.problems.extend(expiring);
        }
        if self.can_expire
            && let Err(error) = self.count_losses(store, &progress, &at_risk).await
        {
            tracing::debug!(error = %Chain(&error), "expired messages could not be counted");
        }
    }

    /// Lists all consumers only if some have no process, because that needs another permission.
    async fn progress(
        &self,
        store: &impl RuntimeStore,
    ) -> Result<Vec<ConsumerProgress>, BrokerError> {
        let direct = store.direct_broker(&self.broker).await?;
        let Some(broker) = direct.filter(|_| self.inactive.is_empty()) else {
            return store.consumers(&self.broker).await;
        };
        let own = self
            .own
            .iter()
            .map(|it| broker.progress(&it.name, &it.subjects));
        Ok(try_join_all(own).await?.into_iter().flatten().collect())
    }

    async fn count_losses(
        &mut self,
        store: &impl RuntimeStore,
        progress: &[ConsumerProgress],
        at_risk: &[&str],
    ) -> Result<(), StoreError> {
        let expiries: Vec<Expiry> = store.expiries().await?;
        self.follows = !at_risk.is_empty();
        for consumer in progress {
            let last = expiries.iter().find(|it| it.consumer == consumer.name);
            let loss = last.and_then(|last| expiry::expired(last, Some(consumer)));
            expiry::record(store, last, consumer, at_risk.contains(&&*consumer.name)).await?;
            self.follows |= loss.is_some();
            self.problems.extend(loss);
        }
        Ok(())
    }
}

fn inactive(consumer: &str, count: Option<u64>) -> Problem {
    Problem::ConsumerInactive {
        consumer: consumer.to_owned(),
        count,
        looks_removed: false,
        since: None,
    }
}
