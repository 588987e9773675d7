//! This module recognises a copy of the database whose original is in use, if no process of the original answers. Processes of
//! release 0.2 never answer, and neither do those with RabbitMQ or Kafka.
//!
//! Such a process reads the broker's consumers, but this database gets no heartbeats from it. It is an *unknown reader*.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    broker::{Broker, BrokerError, PublishingBroker, SourceSpec},
    error::StoreError,
    periods::Periods,
    store::{ConsumerDescription, Process, RuntimeStore},
};

/// A runtime with a younger heartbeat than this can be the consumer's reader, even if the runtime has just stopped.
const RECENT: Duration = Duration::from_secs(50);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The number of polls in a row in which the broker may show no reader, before a reader that was seen earlier counts as
/// gone. The reader can be between two pulls, or the broker can answer late.
const ALLOWED_MISSES: u32 = 2;
const BROKER_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the reason for a refusal if one of `consumers` is read by a process that this database does not know. An
/// unavailable broker counts as having no such reader.
///
/// Call this function before the runtime registers. Otherwise two runtimes that start on the copy would each see the
/// other's entry, and would mistake the unknown reader for that runtime.
pub(super) async fn find_unknown_reader(
    store: &impl RuntimeStore,
    service: &str,
    consumers: &[ConsumerDescription],
    broker: &Broker,
) -> Result<Option<String>, StoreError> {
    // The broker in the database is copied together with the database, so a copy shares no consumer with its original.
    if broker.describe().is_database() || consumers.is_empty() {
        return Ok(None);
    }
    let is_recent = |other: &Process| other.service == service && other.heartbeat_age < RECENT;
    let end = Instant::now() + Periods::current().copy_check;
    // These are the consumers for which the database knows no runtime that could be their reader.
    let mut unexplained: Vec<_> = consumers.iter().collect();
    let mut misses_left = 0;
    loop {
        let mut recent = store.processes().await?;
        recent.retain(is_recent);
        unexplained.retain(|consumer| {
            recent
                .iter()
                .all(|other| other.consumer(&consumer.name).is_none())
        });
        match first_read(store, broker, service, &unexplained).await {
            Some(read) if Instant::now() >= end => {
                return Ok(Some(refusal(broker, service, &read.name)));
            }
            Some(_) => misses_left = ALLOWED_MISSES,
            None if misses_left == 0 || unexplained.is_empty() => return Ok(None),
            None => misses_left -= 1,
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the first of `consumers` that has a reader in the broker. An error or a late answer counts as no reader.
async fn first_read<'a>(
    store: &impl RuntimeStore,
    broker: &Broker,
    service: &str,
    consumers: &[&'a ConsumerDescription],
) -> Option<&'a ConsumerDescription> {
    let requests = join_all(
        consumers
            .iter()
            .map(|consumer| is_read(store, broker, service, consumer)),
    );
    let answers = timeout(BROKER_TIMEOUT, requests).await.ok()?;
    let index = answers
        .iter()
        .position(|answer| matches!(answer, Ok(true)))?;
    consumers.get(index).copied()
}

/// Describes the consumer `name`, which is read by a process that this database does not know.
fn refusal(broker: &Broker, service: &str, name: &str) -> String {
    let resource = match broker {
        Broker::Source(_) => format!(
            "the queue or group `{service}.{name}` in {}",
            broker.describe()
        ),
        _ => format!("consumer `{name}` of service `{service}`"),
    };
    let remedy = match broker {
        Broker::Source(_) => "another service name, exchange or cluster",
        _ => "another `JetStream::builder().namespace(..)`",
    };
    format!(
        "{resource} is read by a process that is not in this database, and each would get only a part of the messages. \
         Stop that process. If this database is a copy, run `outbox prepare-copy` on it, and give the copy {remedy}"
    )
}

/// Returns whether the broker reports that any process reads the consumer.
async fn is_read(
    store: &impl RuntimeStore,
    broker: &Broker,
    service: &str,
    consumer: &ConsumerDescription,
) -> Result<bool, BrokerError> {
    let ConsumerDescription { name, subjects, .. } = consumer;
    if let Broker::Source(source) = broker {
        let spec = SourceSpec {
            name: format!("{service}.{name}"),
            subjects: subjects.clone(),
            ..SourceSpec::default()
        };
        return Ok(source.backlog(&spec).await?.readers > Some(0));
    }
    let Some(direct) = store.direct_broker(broker).await? else {
        return Ok(false);
    };
    Ok(direct
        .progress(name, subjects)
        .await?
        .is_some_and(|progress| progress.read == Some(true)))
}
