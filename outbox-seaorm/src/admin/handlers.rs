//! Adds up the calls of each handler that the processes have reported for the last hour.

use std::{collections::BTreeMap, time::Duration};

use outbox_core::{serde_time, store::Sample};
use serde::Serialize;

use super::{error::AdminError, handle::Admin};

/// The calls of one handler in all processes.
///
/// The processes count in intervals of ten minutes, so the numbers cover the last 50 to 60 minutes. They are up to 20 seconds
/// old. A process that crashes loses the calls since its last heartbeat.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct HandlerStatistics {
    /// The number of calls that have ended. A batch is one call. A copy that the inbox has dropped is none.
    pub calls: u64,
    /// The number of calls that have failed. A requested delay, a cancellation and a stop are no failures.
    pub failures: u64,
    /// The mean duration of a call, including its transaction and the layers.
    #[serde(with = "serde_time")]
    pub mean: Duration,
    /// The duration of the longest call.
    #[serde(with = "serde_time")]
    pub longest: Duration,
    #[serde(skip)]
    total: Duration,
}

impl Admin {
    /// Returns the last hour of a consumer's handlers, by the [names](outbox_core::store::HandlerDescription::name) of their
    /// functions. A handler without calls is left out.
    pub async fn handler_statistics(
        &self,
        consumer: &str,
    ) -> Result<BTreeMap<String, HandlerStatistics>, AdminError> {
        let first = Sample::first_minute_of_last_hour();
        let processes = self.own_processes().await?;
        let samples = processes
            .into_iter()
            .flat_map(|process| process.status.handlers)
            .filter(|sample| {
                sample.consumer == consumer && sample.minute >= first && sample.calls > 0
            });

        let mut handlers: BTreeMap<_, HandlerStatistics> = BTreeMap::new();
        for sample in samples {
            let sum = handlers.entry(sample.handler).or_default();
            sum.calls += sample.calls;
            sum.failures += sample.failures;
            sum.total = sum.total.saturating_add(sample.total);
            sum.longest = sum.longest.max(sample.longest);
            sum.mean = Duration::try_from_secs_f64(sum.total.as_secs_f64() / sum.calls as f64)
                .unwrap_or_default();
        }
        Ok(handlers)
    }
}
