//! The maintenance of a runtime: observing and pruning.

use std::time::Duration;

use futures_util::{FutureExt, TryFutureExt, future::join_all};
use tokio::time::{sleep, timeout};

use super::{Health, backlog::BacklogWatch, operators::Requests, periodic::Periodic};
use crate::{
    admin::RESTORABLE_FOR,
    broker::{Broker, BrokerError, ConsumerSpec},
    bus::Bus,
    error::BoxError,
    periods::Periods,
    store::{AdminStore, InboxStore, Pruned},
    telemetry,
};

/// How long the audit log is kept.
const AUDIT_RETENTION: Duration = Duration::from_hours(366 * 24);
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
pub(super) struct Upkeep<S: InboxStore, B> {
    pub(super) bus: Bus<S>,
    pub(super) broker: B,
    pub(super) health: Health,
    pub(super) requests: Requests,
    /// The consumers that have an inbox.
    pub(super) with_inbox: Vec<ConsumerSpec>,
    pub(super) retention: Duration,
}

impl<S: InboxStore + AdminStore, B: Broker> Upkeep<S, B> {
    /// Starts all periodic jobs.
    pub(super) fn start(self, mut jobs: Periodic<'_>, consumers: Vec<ConsumerSpec>) {
        let periods = Periods::current();
        let backlog = BacklogWatch {
            bus: self.bus.clone(),
            health: self.health.clone(),
            period: periods.outbox_backlog,
            turn: 0,
        };
        jobs.add("measuring the backlog", backlog.period, backlog, |it| {
            it.tick().boxed()
        });
        jobs.add(
            "looking for what is paused",
            periods.operator_requests,
            self.clone(),
            |it| it.requests.read(it.bus.store()).err_into().boxed(),
        );
        jobs.add(
            "counting the dead letters",
            periods.dead_letter_count,
            self.clone(),
            |it| it.count_dead_letters().boxed(),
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
            |it| it.prune_audit_log().boxed(),
        );
        if !self.with_inbox.is_empty() {
            jobs.add(
                "pruning the inbox",
                PRUNE_EVERY,
                (self, Pruned::default()),
                |(it, pruned)| it.prune_inbox(pruned).boxed(),
            );
        }
    }

    async fn count_dead_letters(&self) -> Result<(), BoxError> {
        let count = ask(self.broker.dead_letter_count()).await;
        self.health.dead_letters(count.as_ref().ok().copied());
        count.map(telemetry::dead_letter_count)
    }

    /// Reports wrong settings of the database. They can change while the runtime runs.
    async fn check_settings(&self) -> Result<(), BoxError> {
        self.health
            .database_setting(self.bus.store().check_settings().await?);
        Ok(())
    }

    /// Warns if a consumer's stream keeps messages for longer than its inbox does. A consumer stays in `unchecked`
    /// until the broker answers, since the warning must not depend on the moment of the start.
    async fn check_retention(&self, unchecked: &mut Vec<ConsumerSpec>) -> Result<(), BoxError> {
        let mut result = Ok(());
        for spec in std::mem::take(unchecked) {
            match ask(self.broker.redelivery_horizon(&spec)).await {
                Ok(horizon) => compare_retention(&spec.name, self.retention, horizon, &self.health),
                Err(error) => {
                    result = Err(error);
                    unchecked.push(spec);
                }
            }
        }
        result
    }

    async fn prune_audit_log(&self) -> Result<(), BoxError> {
        let store = self.bus.store();
        store.prune_backups(RESTORABLE_FOR).await?;
        store.prune_audit_log(AUDIT_RETENTION, PRUNE_ROWS).await?;
        Ok(())
    }

    /// Deletes inbox rows and attempts of this runtime's consumers beyond their retention, in small steps. Rows of messages
    /// that the broker may still deliver stay.
    async fn prune_inbox(&self, pruned: &mut Pruned) -> Result<(), BoxError> {
        let (store, specs) = (self.bus.store(), &self.with_inbox);
        let consumers: Vec<_> = specs.iter().map(|spec| spec.name.clone()).collect();
        let age = needed_for(&self.broker, specs, self.retention).await?;
        let tombstones = prune_tombstones(store, &self.broker, specs, age).await;
        pruned.complete = false;
        while !pruned.complete {
            let before = pruned.rows;
            store.prune(&consumers, age, PRUNE_ROWS, pruned).await?;
            if pruned.rows > before {
                sleep(PRUNE_PAUSE).await;
            }
        }
        tombstones
    }
}

/// Waits for the broker's answer, but not for ever.
async fn ask<T>(request: impl Future<Output = Result<T, BrokerError>>) -> Result<T, BoxError> {
    Ok(timeout(BROKER_TIMEOUT, request).await??)
}

/// Deletes the old tombstones of each consumer that has no dead letter.
async fn prune_tombstones<S: InboxStore, B: Broker>(
    store: &S,
    broker: &B,
    specs: &[ConsumerSpec],
    age: Duration,
) -> Result<(), BoxError> {
    let consumers: Vec<_> = specs.iter().map(|spec| spec.name.clone()).collect();
    let consumers = store.consumers_with_tombstones(&consumers, age).await?;
    for spec in specs.iter().filter(|spec| consumers.contains(&spec.name)) {
        let letters = timeout(BROKER_TIMEOUT, broker.dead_letters(Some(&spec.name), 0, 1));
        // In this order: a replay moves a dead letter to the unsettled messages.
        if letters.await??.is_empty()
            && timeout(BROKER_TIMEOUT, broker.oldest_unsettled(spec))
                .await??
                .is_none()
        {
            store.prune_tombstones(&spec.name, age).await?;
        }
    }
    Ok(())
}

/// How long the inbox has to remember: for `retention`, and longer if an older message is not settled.
async fn needed_for<B: Broker>(
    broker: &B,
    specs: &[ConsumerSpec],
    retention: Duration,
) -> Result<Duration, BoxError> {
    // At the same time, so that the queues in the database share a statement.
    let requests: Vec<_> = specs
        .iter()
        .map(|spec| ask(broker.oldest_unsettled(spec)))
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
            health.wrong_setting(format!(
                "the inbox forgets messages of consumer `{consumer}` after {retention:?}, and its stream can deliver them \
                 again for {horizon:?}: set `inbox_retention` above the stream's max age"
            ));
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
