//! Problems of messages that wait for a consumer.

use std::time::SystemTime;

use outbox_core::{
    Problem, Trend,
    internal::expiry,
    periods::Periods,
    store::{Process, Sample},
};

use super::thresholds::{MANY, late};
use crate::admin::overview::ConsumerOverview;

pub(super) fn problems_of_backlog(
    consumer: &ConsumerOverview,
    processes: &[Process],
) -> Vec<Problem> {
    let Some(progress) = &consumer.progress else {
        return Vec::new();
    };
    let (name, count) = (
        consumer.name.clone(),
        progress.pending + progress.ack_pending,
    );
    let trend = recent_peak(consumer, processes).and_then(|peak| trend(count, peak));
    // The oldest message can be one that waits for its retry.
    let behind = falls_behind(consumer, processes).filter(|_| consumer.retrying == 0);
    let since = behind.or(late(progress.oldest, Periods::current().consumer_lag));
    let is_paused = consumer.paused.is_some();
    let waits = if consumer.processes == 0 && count > 0 {
        let last = processes
            .iter()
            .rposition(|it| it.consumer(&name).is_some());
        let (earlier, later) = processes.split_at(last.map_or(0, |last| last + 1));
        Some(Problem::ConsumerInactive {
            consumer: name,
            count: Some(count),
            looks_removed: earlier.last().is_none_or(|it| it.stopped)
                && later.iter().any(Process::is_live),
            since,
        })
    } else {
        (since.is_some() && !is_paused).then_some(Problem::ConsumerLag {
            consumer: name,
            count,
            trend,
            since,
        })
    };
    let expiring = expiry::expiring(progress, is_paused, consumer.processes > 0);
    waits.into_iter().chain(expiring).collect()
}

fn trend(count: u64, peak: u64) -> Option<Trend> {
    let shrinks = count < peak - peak / 10;
    (count > peak)
        .then_some(Trend::Growing)
        .or(shrinks.then_some(Trend::Shrinking))
}

/// Returns the time of the oldest message, if it is older than `Periods::falling_behind` and the backlog does not shrink.
pub(super) fn falls_behind(
    consumer: &ConsumerOverview,
    processes: &[Process],
) -> Option<SystemTime> {
    let (progress, peak) = (
        consumer.progress.as_ref()?,
        recent_peak(consumer, processes)?,
    );
    let shrinks = trend(progress.pending + progress.ack_pending, peak) == Some(Trend::Shrinking);
    late(progress.oldest, Periods::current().falling_behind).filter(|_| !shrinks)
}

/// The largest backlog of a consumer in this minute and the one before. `None` if only a few messages wait now.
fn recent_peak(consumer: &ConsumerOverview, processes: &[Process]) -> Option<u64> {
    consumer
        .progress
        .as_ref()
        .filter(|it| it.pending >= MANY as u64)?;
    let samples = processes.iter().flat_map(|it| &it.status.samples);
    let recent = samples.filter(|it| it.minute + 1 >= Sample::current_minute());
    let own = recent.filter(|it| it.consumer.as_ref() == Some(&consumer.name));
    own.map(|sample| sample.pending).max()
}
