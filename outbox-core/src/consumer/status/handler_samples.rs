//! This module counts the calls of a consumer's handlers in this process. The counts are in memory, and heartbeats carry
//! them to the database. So a message costs no write.

use std::{collections::BTreeMap, time::Duration};

use crate::store::{HandlerSample, Sample};

/// The length of a sample. Each heartbeat writes all samples, so one per minute and handler would be too many.
const MINUTES_PER_SAMPLE: u64 = 10;

/// The handler calls of one call of the consumer's stack. Only a shared transaction has several.
#[derive(Debug, Clone, Copy)]
pub(in crate::consumer) struct FinishedCalls {
    pub(in crate::consumer) count: u32,
    pub(in crate::consumer) failures: u32,
    pub(in crate::consumer) duration: Duration,
}

/// The samples by their first minute and their handler.
#[derive(Debug, Default)]
pub(in crate::consumer) struct HandlerSamples(BTreeMap<(u64, &'static str), HandlerSample>);

impl HandlerSamples {
    pub(in crate::consumer) fn record(&mut self, handler: &'static str, calls: FinishedCalls) {
        let Some(per_call) = calls.duration.checked_div(calls.count) else {
            return;
        };
        let now = Sample::current_minute();
        let minute = now - now % MINUTES_PER_SAMPLE;
        let sample = self.0.entry((minute, handler)).or_default();
        sample.calls += u64::from(calls.count);
        sample.failures += u64::from(calls.failures);
        sample.total += calls.duration;
        sample.longest = sample.longest.max(per_call);
    }

    /// Forgets the samples that began over an hour ago, and returns the others.
    pub(super) fn last_hour(&mut self, consumer: &str) -> Vec<HandlerSample> {
        let first = Sample::first_minute_of_last_hour();
        self.0.retain(|(minute, _), _| *minute >= first);
        let samples = self
            .0
            .iter()
            .map(|((minute, handler), counts)| HandlerSample {
                consumer: consumer.to_owned(),
                handler: (*handler).to_owned(),
                minute: *minute,
                ..*counts
            });
        samples.collect()
    }
}
