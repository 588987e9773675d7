//! The maintenance of a runtime: observing and pruning.

use std::time::Duration;

use futures_util::{FutureExt, TryFutureExt, future::join_all};
use tokio::time::{sleep, timeout};

use super::{
    backlog::BacklogWatch,
    consumer_watch::ConsumerWatch,
    dead_letters::DeadLetterWatch,
    periodic::{Periodic, is_outage},
};
use crate::{
    Health,
    broker::{Broker, BrokerError, ConsumerSpec},
    bus::Bus,
    error::BoxError,
    pauses::Pauses,
    periods::Periods,
    problem::Problem,
    store::{ConsumerDescription, InboxStore, PruneProgress, RuntimeStore},
};

const BROKER_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_secs(10);
const PRUNE_EVERY: Duration = Duration::from_secs(60);
/// Rows deleted with one statement, and the pause between two: small steps that leave the table to
/// others.
const PRUNE_ROWS: u32 = 1000;
const PRUNE_PAUSE: Duration = Duration::from_millis(100);
/// How much the clocks of broker and database may differ.
const CLOCKS: Duration = Duration::from_secs(600);

/// What the periodic jobs work with.
#[derive(Clone)]
pub(super) struct Maintenance<S: InboxStore> {
    pub(super) bus: Bus<S>,
    pub(super) broker: Broker,
    pub(super) health: Health,
    pub(super) pauses: Pauses,
    /// The consumers that have an inbox.
    pub(super) with_inbox: Vec<ConsumerSpec>,
    pub(super) retention: Duration,
}

impl<S: RuntimeStore> Maintenance<S> {
    /// Starts all periodic jobs.
    pub(super) fn start(
        self,
        mut jobs: Periodic<'_>,
        consumers: Vec<ConsumerSpec>,
        described: Vec<ConsumerDescription>,
    ) {
        let periods = Periods::current();
        let backlog = BacklogWatch {
            bus: self.bus.clone(),
            health: self.health.clone(),
            pauses: self.pauses.clone(),
            period: periods.outbox_backlog,
            turn: 0,
        };
        jobs.add("measuring the backlog", backlog.period, backlog, |it| {
            it.tick().boxed()
        });
        let watch = ConsumerWatch {
            bus: self.bus.clone(),
            broker: self.broker.clone(),
            health: self.health.clone(),
            own: consumers.clone(),
            waiting_since: Default::default(),
            read: Vec::new(),
            has_named_subjects: false,
        };
        jobs.add(
            "watching the consumers",
            periods.consumer_watch,
            watch,
            |it| it.tick().boxed(),
        );
        jobs.add(
            "looking for what is paused",
            periods.operator_requests,
            self.clone(),
            |it| {
                it.bus
                    .store()
                    .pauses()
                    .map_ok(|paused| it.pauses.replace(paused))
                    .err_into()
                    .boxed()
            },
        );
        let dead_letters = DeadLetterWatch {
            bus: self.bus.clone(),
            health: self.health.clone(),
            consumers: described,
            retention: self.retention,
            searched: None,
        };
        jobs.add(
            "counting the dead letters",
            periods.dead_letter_count,
            dead_letters,
            |it| it.tick().boxed(),
        );
        jobs.add(
            "checking the database's settings",
            periods.settings_check,
            self.clone(),
            |it| it.check_settings().boxed(),
        );
        jobs.add(
            "reading the streams' age limits",
            RETRY,
            (self.clone(), consumers),
            |(it, unchecked)| it.check_retention(unchecked).boxed(),
        );
        jobs.add("deleting old messages", PRUNE_EVERY, self.clone(), |it| {
            it.bus.store().prune_messages().err_into().boxed()
        });
        jobs.add(
            "pruning the audit log",
            Duration::from_hours(1),
            self.clone(),
            |it| it.bus.store().prune_history().err_into().boxed(),
        );
        jobs.add(
            "updating the DLQ",
            periods.dead_letter_count,
            self.clone(),
            |it| it.bus.store().update_copies(&it.broker).err_into().boxed(),
        );
        if !self.with_inbox.is_empty() {
            jobs.add(
                "pruning the inbox",
                PRUNE_EVERY,
                (self, PruneProgress::default()),
                |(it, pruned)| it.prune_inbox(pruned).boxed(),
            );
        }
    }

    /// Reports wrong settings of the database. They can change while the runtime runs.
    async fn check_settings(&self) -> Result<(), BoxError> {
        let error = self.bus.store().check_settings().await?;
        self.health.set_found(
            "settings",
            error.map(|error| Problem::setting("database", &error)),
        );
        Ok(())
    }

    /// Warns if a consumer's stream keeps messages for longer than its inbox does. A consumer stays in `unchecked`
    /// until the broker answers, since the warning must not depend on the moment of the start.
    async fn check_retention(&self, unchecked: &mut Vec<ConsumerSpec>) -> Result<(), BoxError> {
        let Some(broker) = self.bus.store().direct_broker(&self.broker).await? else {
            return Ok(());
        };
        let mut result = Ok(());
        for spec in std::mem::take(unchecked) {
            match ask(broker.redelivery_horizon(&spec)).await {
                Ok(horizon) => compare_retention(&spec.name, self.retention, horizon, &self.health),
                Err(error) => {
                    result = Err(error);
                    unchecked.push(spec);
                }
            }
        }
        result
    }

    /// Deletes inbox rows and attempts of this runtime's consumers beyond their retention, in small steps. Rows of messages
    /// that the broker may still deliver stay.
    async fn prune_inbox(&self, pruned: &mut PruneProgress) -> Result<(), BoxError> {
        let (store, specs) = (self.bus.store(), &self.with_inbox);
        let consumers: Vec<_> = specs.iter().map(|spec| spec.name.clone()).collect();
        let age = match needed_for(store, &self.broker, specs, self.retention).await {
            // The broker cannot tell the age while a consumer is paused. The consumers report an outage.
            Err(error) if is_outage(&error) => return Ok(()),
            age => age?,
        };

        pruned.complete = false;
        while !pruned.complete {
            let before = pruned.rows;
            store.prune(&consumers, age, PRUNE_ROWS, pruned).await?;
            if pruned.rows > before {
                sleep(PRUNE_PAUSE).await;
            }
        }
        Ok(())
    }
}

/// Waits for the broker's answer, but not for ever.
async fn ask<T>(request: impl Future<Output = Result<T, BrokerError>>) -> Result<T, BoxError> {
    Ok(timeout(BROKER_TIMEOUT, request).await??)
}

/// How long the inbox has to remember: for `retention`, and longer if an older message is not settled.
async fn needed_for(
    store: &impl RuntimeStore,
    broker: &Broker,
    specs: &[ConsumerSpec],
    retention: Duration,
) -> Result<Duration, BoxError> {
    // At the same time, so that the queues in the database share a statement.
    let requests: Vec<_> = specs
        .iter()
        .map(|spec| ask(store.oldest_unsettled(broker, spec)))
        .collect();
    let ages = join_all(requests).await;
    let mut needed = retention;
    for (spec, age) in specs.iter().zip(ages) {
        let Some(age) = age? else { continue };
        if age > retention {
            tracing::info!(
                consumer = spec.name,
                ?age,
                ?retention,
                "a message that the consumer has not acknowledged is older than the inbox's retention; the inbox \
                 keeps all rows that are younger than the message"
            );
        }
        needed = needed.max(age + CLOCKS);
    }
    Ok(needed)
}

fn compare_retention(
    consumer: &str,
    retention: Duration,
    horizon: Option<Duration>,
    health: &Health,
) {
    match horizon {
        Some(horizon) if horizon > retention => {
            tracing::warn!(
                consumer,
                ?retention,
                ?horizon,
                "the stream can redeliver messages that the inbox has forgotten; set `inbox_retention` above the stream's max age"
            );
            let about = format!("retention of {consumer}");
            let error = format!(
                "the inbox forgets messages of consumer `{consumer}` after {retention:?}, and its stream can deliver them \
                 again for {horizon:?}: set `inbox_retention` above the stream's max age"
            );
            health.set_found(&about, [Problem::setting(&about, &error)]);
        }
        Some(_) => {}
        None => tracing::info!(
            consumer,
            ?retention,
            "the stream has no age limit; if the durable consumer is ever deleted and created again, messages are handled \
             again that the inbox has forgotten: set the stream's max age below `inbox_retention`"
        ),
    }
}
