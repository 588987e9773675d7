//! The last hour of a service, per minute.

use std::collections::BTreeMap;

use outbox_core::store::Sample;
use serde::Serialize;

use super::{error::AdminError, handle::Admin, sql};

/// The last hour of a consumer or of the outbox. Each list has 60 minutes, and ends with the current one.
///
/// The processes report the backlog and the failures with their heartbeats. So these are up to 20 seconds old, and zero while
/// no process ran.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Activity {
    /// The consumer. `None` for the outbox, which has only `pending`.
    pub consumer: Option<String>,
    /// The largest backlog of each minute.
    pub pending: Vec<u64>,
    /// Handled messages, as the inbox shows. A call counts at most 100,000 further rows of all consumers, the latest ones.
    /// A message whose transaction took more than two minutes can be missing.
    pub handled: Vec<u64>,
    /// Failed attempts.
    pub failed: Vec<u64>,
    /// Messages that became dead letters.
    pub dead: Vec<u64>,
}

impl Activity {
    /// The most rows of the inbox that one call counts.
    pub const HANDLED_LIMIT: u64 = sql::handled::Throughput::LIMIT;
}

const MINUTES: usize = 60;

impl Admin {
    /// The last hour of the outbox and of each consumer that had any activity.
    pub async fn activity(&self) -> Result<Vec<Activity>, AdminError> {
        let mut all = BTreeMap::new();
        let mut update =
            |consumer: Option<String>, ago: u64, change: &dyn Fn(&mut Activity, usize)| {
                let zeros = || vec![0; MINUTES];
                let activity = all.entry(consumer.clone()).or_insert_with(|| Activity {
                    consumer,
                    pending: zeros(),
                    handled: zeros(),
                    failed: zeros(),
                    dead: zeros(),
                });
                if ago < MINUTES as u64 {
                    change(activity, MINUTES - 1 - ago as usize);
                }
            };
        let (handled, processes) = (
            sql::handled::by_minute(self.store()).await?,
            self.own_processes().await?,
        );
        update(None, 0, &|_, _| {});
        for it in handled {
            update(Some(it.consumer), it.minutes_ago.into(), &|activity, at| {
                activity.handled[at] += it.count
            });
        }
        let now = Sample::current_minute();
        for sample in processes
            .into_iter()
            .flat_map(|process| process.status.samples)
        {
            update(
                sample.consumer,
                now.saturating_sub(sample.minute),
                &|activity, at| {
                    activity.pending[at] = activity.pending[at].max(sample.pending);
                    activity.failed[at] += sample.failed;
                    activity.dead[at] += sample.dead;
                },
            );
        }
        Ok(all.into_values().collect())
    }
}
