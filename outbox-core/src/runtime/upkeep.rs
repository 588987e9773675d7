//! The maintenance of a runtime: observing and pruning.

use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::Health;
use crate::{
    broker::{Broker, ConsumerSpec},
    error::BoxError,
    periods::Periods,
    store::{InboxStore, Pruned},
    telemetry::{self, Chain},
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

/// Counts the broker's dead letters.
pub(super) async fn observe<B: Broker>(broker: B, health: Health) {
    let mut ticks = interval(Periods::current().dead_letter_count);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let dead_letters = timeout(BROKER_TIMEOUT, broker.dead_letter_count())
            .await
            .ok()
            .and_then(Result::ok);
        if let Some(count) = dead_letters {
            telemetry::dead_letter_count(count);
        }
        health.dead_letters(dead_letters);
    }
}

/// Reports wrong settings of the database. They can change while the runtime runs.
pub(super) async fn check_settings<S: InboxStore>(store: S, health: Health) {
    loop {
        match store.check_settings().await {
            Ok(problem) => health.database_setting(problem),
            Err(error) => {
                tracing::debug!(error = %Chain(&error), "the database's settings are unknown")
            }
        }
        sleep(Periods::current().settings_check).await;
    }
}

/// Deletes the old messages of the broker in the database.
pub(super) async fn prune_messages<S: InboxStore>(store: S) {
    loop {
        if let Err(error) = store.prune_messages().await {
            tracing::warn!(error = %Chain(&error), "old messages could not be deleted; trying again in a minute");
        }
        sleep(PRUNE_EVERY).await;
    }
}

/// Deletes inbox rows and attempts of this runtime's consumers beyond their retention, in small steps. Rows of messages
/// that the broker may still deliver stay.
pub(super) async fn prune<S: InboxStore, B: Broker>(
    store: S,
    broker: B,
    specs: Vec<ConsumerSpec>,
    retention: Duration,
) {
    let consumers: Vec<_> = specs.iter().map(|spec| spec.name.clone()).collect();
    if consumers.is_empty() {
        return;
    }
    let mut pruned = Pruned::default();
    let mut ticks = interval(PRUNE_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let Some(age) = needed_for(&broker, &specs, retention).await else {
            continue;
        };
        if let Err(error) = prune_tombstones(&store, &broker, &specs, age).await {
            tracing::debug!(error = %Chain(error.as_ref()), "old tombstones stay for now");
        }
        pruned.complete = false;
        while !pruned.complete {
            let before = pruned.rows;
            if let Err(error) = store.prune(&consumers, age, PRUNE_ROWS, &mut pruned).await {
                tracing::warn!(error = %Chain(&error), "old rows of the inbox could not be deleted; trying again in a minute");
                break;
            }
            if pruned.rows > before {
                sleep(PRUNE_PAUSE).await;
            }
        }
    }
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

/// How long the inbox has to remember: for `retention`, and longer if an older message is not settled. `None` if the
/// broker does not answer.
async fn needed_for<B: Broker>(
    broker: &B,
    specs: &[ConsumerSpec],
    retention: Duration,
) -> Option<Duration> {
    let mut needed = retention;
    for spec in specs {
        match timeout(BROKER_TIMEOUT, broker.oldest_unsettled(spec)).await {
            Ok(Ok(None)) => {}
            Ok(Ok(Some(age))) => {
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
            Ok(Err(error)) => {
                tracing::debug!(consumer = spec.name, error = %Chain(&error), "the inbox is not pruned now: the broker does not say which messages it may still deliver");
                return None;
            }
            Err(_) => return None,
        }
    }
    Some(needed)
}

/// Warns if a consumer's stream keeps messages for longer than its inbox does. An unavailable broker is asked again,
/// since the warning must not depend on the moment of the start.
pub(super) async fn check_retention<B: Broker>(
    broker: B,
    mut specs: Vec<ConsumerSpec>,
    retention: Duration,
    health: Health,
) {
    while !specs.is_empty() {
        let mut unknown = Vec::new();
        for spec in specs {
            match timeout(BROKER_TIMEOUT, broker.redelivery_horizon(&spec)).await {
                Ok(Ok(horizon)) => compare_retention(&spec.name, retention, horizon, &health),
                Ok(Err(error)) => {
                    tracing::debug!(consumer = spec.name, error = %Chain(&error), "the stream's age limit is not known");
                    unknown.push(spec);
                }
                Err(_) => unknown.push(spec),
            }
        }
        specs = unknown;
        sleep(RETRY).await;
    }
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
