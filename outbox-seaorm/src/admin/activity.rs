//! Counts the waiting, handled, failed and dead messages of a service for each minute of the last hour.

use std::{collections::BTreeMap, time::SystemTime};

use outbox_core::store::{Process, Sample};
use serde::Serialize;

use super::{error::AdminError, handle::Admin, sql};

/// The last hour of a consumer or of the outbox. Each list has 60 minutes, and ends with the current one.
///
/// The processes report the backlog and the failures with their heartbeats. So these numbers are up to 20 seconds old,
/// and mean nothing for a minute that is not [`measured`](Self::measured).
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Activity {
    /// The consumer's name. `None` for the outbox, for which only `pending` is counted.
    pub consumer: Option<String>,
    /// Whether a process of the service ran in each minute, and could reach the database.
    pub measured: Vec<bool>,
    /// The largest backlog of each minute.
    pub pending: Vec<u64>,
    /// The number of messages that were handled in each minute, counted from the inbox. Each call of `Admin::activity`
    /// reads at most the 100,000 latest inbox rows of all consumers, and keeps the counts of earlier calls for older
    /// rows. A message whose transaction took more than two minutes can be missing.
    pub handled: Vec<u64>,
    /// The number of failed attempts in each minute.
    pub failed: Vec<u64>,
    /// The number of messages that became dead letters in each minute.
    pub dead: Vec<u64>,
}

impl Activity {
    /// The most rows of the inbox that one call of `Admin::activity` counts.
    pub const HANDLED_LIMIT: u64 = sql::handled::Throughput::LIMIT;

    fn empty(consumer: Option<String>) -> Self {
        Self {
            consumer,
            measured: Vec::new(),
            pending: vec![0; MINUTES],
            handled: vec![0; MINUTES],
            failed: vec![0; MINUTES],
            dead: vec![0; MINUTES],
        }
    }
}

const MINUTES: usize = 60;

/// Returns the index of a minute in the lists of an [`Activity`], or `None` if the minute is more than an hour ago.
fn minute_index(minutes_ago: u64) -> Option<usize> {
    (MINUTES - 1).checked_sub(minutes_ago.try_into().ok()?)
}

/// Returns for each minute of the last hour whether one of `processes` has measured it. `now` is the current minute.
fn measured_minutes(processes: &[Process], now: u64) -> Vec<bool> {
    let minute_of = |time: SystemTime| {
        let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH);
        since_epoch.unwrap_or_default().as_secs() / 60
    };
    let has_measured = |process: &Process, minute: u64| {
        let last_heartbeat = SystemTime::now().checked_sub(process.heartbeat_age);
        let last = last_heartbeat.map_or(0, minute_of);
        let is_outage = |sample: &Sample| sample.minute == minute && sample.is_outage;
        // A live process may not have sent a heartbeat in the current minute yet.
        let has_run =
            minute >= minute_of(process.started_at) && (minute <= last || process.is_live());
        has_run && !process.status.samples.iter().any(is_outage)
    };
    (0..MINUTES as u64)
        .rev()
        .map(|ago| now.saturating_sub(ago))
        .map(|minute| processes.iter().any(|it| has_measured(it, minute)))
        .collect()
}

/// The activity of each consumer by name, and the activity of the outbox under `None`.
#[derive(Default)]
struct Activities(BTreeMap<Option<String>, Activity>);

impl Activities {
    fn get_or_insert(&mut self, consumer: Option<String>) -> &mut Activity {
        self.0
            .entry(consumer)
            .or_insert_with_key(|consumer| Activity::empty(consumer.clone()))
    }
}

impl Admin {
    /// Returns the last hour of the outbox and of each consumer that had any activity.
    pub async fn activity(&self) -> Result<Vec<Activity>, AdminError> {
        let throughputs = sql::handled::by_minute(self.store()).await?;
        let processes = self.own_processes().await?;

        let mut activities = Activities::default();
        // The outbox is listed even if it had no activity.
        activities.get_or_insert(None);
        for throughput in throughputs {
            let activity = activities.get_or_insert(Some(throughput.consumer));
            if let Some(minute) = minute_index(throughput.minutes_ago.into()) {
                activity.handled[minute] += throughput.count;
            }
        }
        let now = Sample::current_minute();
        let measured = measured_minutes(&processes, now);
        let samples = processes
            .into_iter()
            .flat_map(|process| process.status.samples);
        for sample in samples {
            let activity = activities.get_or_insert(sample.consumer);
            if let Some(minute) = minute_index(now.saturating_sub(sample.minute)) {
                // All processes report the same backlog, so the largest report is taken. Each process reports only its
                // own failures, so the failures are summed.
                activity.pending[minute] = activity.pending[minute].max(sample.pending);
                activity.failed[minute] += sample.failed;
                activity.dead[minute] += sample.dead;
            }
        }
        for activity in activities.0.values_mut() {
            activity.measured.clone_from(&measured);
        }
        Ok(activities.0.into_values().collect())
    }
}
