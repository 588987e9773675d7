//! This module checks a runtime's configuration. The checks need neither the database nor the broker.

use std::{collections::HashSet, mem::take, sync::Arc, time::Duration};

use super::{AddedConsumer, Runtime, RuntimeError, coordination};
use crate::{
    broker::{Broker, PublishingBroker},
    consumer::{BuiltConsumer, ConsumerError, SharedConsumerStatus},
    error::check_settings,
    policy::DeadKeyPolicy,
    schedule::ScheduleKeeper,
    store::{ProcessDescription, RuntimeStore, TargetDescription, this_host},
};

/// The parts of a runtime whose configuration is valid. They have not started yet.
pub(super) struct CheckedParts<S: RuntimeStore> {
    pub(super) consumers: Vec<(BuiltConsumer, SharedConsumerStatus)>,
    pub(super) schedules: ScheduleKeeper<S>,
    pub(super) description: ProcessDescription,
}

impl<S: RuntimeStore> Runtime<S> {
    /// Checks the configuration. Takes the consumers and the schedules out of `self`, and returns them ready to start.
    pub(super) fn check(&mut self) -> Result<CheckedParts<S>, RuntimeError> {
        self.bus.check_service()?;
        if let Some(name) = self.duplicate_states.first() {
            return Err(RuntimeError::StateTwice(name));
        }
        self.check_options().map_err(RuntimeError::Setting)?;
        let mut built = Vec::new();
        let mut names = HashSet::new();
        let inboxes = self
            .consumers
            .iter()
            .filter(|added| added.consumer.has_inbox())
            .count();
        let handlers = self
            .consumers
            .iter()
            .flat_map(|added| added.consumer.handlers());
        let saga_events = Arc::new(coordination::saga_events(handlers));
        for AddedConsumer { consumer, status } in take(&mut self.consumers) {
            let name = consumer.name();
            if !names.insert(name.to_owned()) {
                let why = "it was added twice; put all its functions into one `handlers![..]`, or all requests \
                           into one `replies![..]`";
                return Err(ConsumerError::new(name, why).into());
            }
            let consumer =
                consumer.build(&self.bus, &self.state, inboxes, &self.layers, &saga_events)?;
            status.update(|status| {
                status.concurrency = consumer.settings.concurrency;
                status.every_instance = consumer.settings.is_every_instance();
            });
            built.push((consumer, status));
        }
        let consumers = Vec::from_iter(built.iter().map(|(built, _)| built));
        coordination::check_saga_names(&consumers)?;
        coordination::check_rivals(&consumers)?;
        coordination::warn_of_missing_announcements(&consumers);
        self.bus.check_targets()?;
        let schedules = ScheduleKeeper::new(&self.bus, take(&mut self.schedules))?;
        let mut targets = HashSet::from([self.bus.target()]);
        for other in &self.targets {
            other.bus.check_targets()?;
            if !targets.insert(other.bus.target()) {
                return Err(RuntimeError::TargetTwice(other.bus.target().to_owned()));
            }
        }
        Ok(CheckedParts {
            description: self.describe(&built, &schedules),
            consumers: built,
            schedules,
        })
    }

    fn check_options(&self) -> Result<(), &'static str> {
        let relay = self.relay.clone().unwrap_or_default();
        relay.check()?;
        let has_only_a_source = matches!(self.broker, Broker::Source(_)) && self.targets.is_empty();
        check_settings([
            (
                self.stop_timeout <= Duration::from_hours(1),
                "`stop_timeout` must be at most an hour",
            ),
            (
                relay.keep_confirmed.is_none_or(|time| time.is_zero()) || !has_only_a_source,
                "this broker cannot tell which events it has lost: remove `keep_confirmed`",
            ),
        ])
    }

    /// Returns the description of this runtime for its row in `outbox_process`, which operators and other runtimes
    /// read.
    fn describe(
        &self,
        built: &[(BuiltConsumer, SharedConsumerStatus)],
        schedules: &ScheduleKeeper<S>,
    ) -> ProcessDescription {
        let policy = self.relay.as_ref().map(|relay| relay.on_dead_event);
        let target = |name: &str, broker| TargetDescription {
            name: name.to_owned(),
            broker,
            relay: self.relay.is_some(),
            dead_blocks_key: policy == Some(DeadKeyPolicy::Block),
        };
        let mut targets = vec![target(self.bus.target(), self.broker.describe())];
        targets.extend(
            self.targets
                .iter()
                .map(|other| target(other.bus.target(), other.copy_check.describe())),
        );
        let settings = built.iter().map(|(built, _)| &built.settings);
        let (per_instance, shared): (Vec<_>, Vec<_>) =
            settings.partition(|settings| settings.is_every_instance());
        ProcessDescription {
            host: this_host().to_owned(),
            version: self.bus.version().map(str::to_owned),
            environment: self.bus.environment().map(str::to_owned),
            outbox_version: env!("CARGO_PKG_VERSION").to_owned(),
            targets,
            consumers: shared
                .into_iter()
                .map(|settings| settings.describe())
                .collect(),
            instance_consumers: per_instance
                .into_iter()
                .map(|settings| settings.describe())
                .collect(),
            schedules: schedules.describe(),
            records_subjects: true,
            has_record: true,
        }
    }
}
