//! Recognises a copy of the database whose original is in use.
//!
//! A copy on another server has the original's installation id, and so has the database after a failover. The difference is
//! that the original's runtimes still read the consumers, and send their heartbeats elsewhere.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    broker::{Broker, BrokerError, BrokerErrorKind, PublishingBroker, SourceSpec},
    error::StoreError,
    periods::Periods,
    store::{ConsumerDescription, Process, ProcessDescription, RuntimeStore},
};

/// A runtime with a younger heartbeat can be the reader, even if it has just stopped.
const RECENT: Duration = Duration::from_secs(50);
const POLL: Duration = Duration::from_secs(1);
/// A reader that was seen can be between two pulls, or the broker can answer late. So this many further polls can miss it.
const MISSES: u32 = 2;
const BROKER_TIMEOUT: Duration = Duration::from_secs(2);

/// Finds a consumer of `description` whose reader this database does not know. An unavailable broker has none.
///
/// Call it before the runtime registers, or two runtimes of the copy would take each other for the reader.
pub(super) async fn find_foreign_reader(
    store: &impl RuntimeStore,
    service: &str,
    description: &ProcessDescription,
    broker: &Broker,
) -> Result<Option<BrokerError>, StoreError> {
    // The broker in the database is copied with it.
    if broker.describe().is_database() || description.consumers.is_empty() {
        return Ok(None);
    }
    let is_recent = |other: &Process| other.service == service && other.heartbeat_age < RECENT;
    let end = Instant::now() + Periods::current().copy_check;
    let mut unexplained: Vec<_> = description.consumers.iter().collect();
    let mut misses_left = 0;
    loop {
        let mut recent = store.processes().await?;
        recent.retain(is_recent);
        unexplained.retain(|it| {
            recent
                .iter()
                .all(|other| other.consumer(&it.name).is_none())
        });
        let all = join_all(
            unexplained
                .iter()
                .map(|it| is_read(store, broker, service, it)),
        );
        let answers = timeout(BROKER_TIMEOUT, all).await.unwrap_or_default();
        let Some((read, _)) = unexplained
            .iter()
            .zip(answers)
            .find(|(_, answer)| matches!(answer, Ok(true)))
        else {
            if misses_left == 0 || unexplained.is_empty() {
                return Ok(None);
            }
            misses_left -= 1;
            sleep(POLL).await;
            continue;
        };
        misses_left = MISSES;
        if Instant::now() >= end {
            let name = &read.name;
            let (place, remedy) = match broker {
                Broker::Source(_) => (
                    format!(
                        "the queue or group `{service}.{name}` in {}",
                        broker.describe()
                    ),
                    "another service name, exchange or cluster",
                ),
                _ => (
                    format!("consumer `{name}` of service `{service}`"),
                    "another `JetStream::builder().namespace(..)`",
                ),
            };
            let message = format!(
                "{place} is read by a process that is not in this database, and each would get only a part of the messages. Stop that \
     process. If this database is a copy, and its original is in use, give the copy {remedy}"
            );
            return Ok(Some(BrokerError::new(
                BrokerErrorKind::Configuration,
                message,
            )));
        }
        sleep(POLL).await;
    }
}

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
        .is_some_and(|it| it.read == Some(true)))
}
