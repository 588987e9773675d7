//! Recognises a copy of the database whose original is in use.
//!
//! A copy on another server has the original's installation id, and so has the database after a failover. The difference is
//! that the original's runtimes still read the consumers, and send their heartbeats elsewhere.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    broker::{Broker, BrokerError, BrokerErrorKind},
    error::StoreError,
    periods::Periods,
    store::{Process, ProcessDescription, ProcessStore},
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
    store: &impl ProcessStore,
    service: &str,
    description: &ProcessDescription,
    broker: &impl Broker,
) -> Result<Option<BrokerError>, StoreError> {
    // A broker without addresses is in the database, and is copied with it.
    if broker.describe().addresses.is_empty() || description.consumers.is_empty() {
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
                .map(|it| broker.progress(&it.name, &it.subjects)),
        );
        let progress = timeout(BROKER_TIMEOUT, all).await.unwrap_or_default();
        let mut progress = progress.into_iter().filter_map(|it| it.ok().flatten());
        let Some(read) = progress.find(|it| it.read == Some(true)) else {
            if misses_left == 0 || unexplained.is_empty() {
                return Ok(None);
            }
            misses_left -= 1;
            sleep(POLL).await;
            continue;
        };
        misses_left = MISSES;
        if Instant::now() >= end {
            let message = format!(
                "consumer `{}` of service `{service}` is read by a process that is not in this database. This database is \
                 probably a copy, and its original is in use: each would get only a part of the messages. Give the copy \
                 another namespace in the broker, such as `JetStream::builder().namespace(..)`, or stop the processes of the original",
                read.name
            );
            return Ok(Some(BrokerError::new(
                BrokerErrorKind::Configuration,
                message,
            )));
        }
        sleep(POLL).await;
    }
}
