//! This module keeps one timer set for each schedule of the service.
//!
//! Each runtime runs this task, even without a schedule, because it must withdraw the timers of schedules that were
//! removed.

use std::{
    collections::{BTreeMap, HashSet},
    iter::successors,
    time::{Duration, SystemTime},
};

use tokio::time::timeout;
use uuid::Uuid;

use super::{
    decide::{self, ScheduleStep},
    recurring::{Recurring, ScheduleError},
};
use crate::{
    bus::Bus,
    error::StoreError,
    message::wire,
    store::{Process, RuntimeStore, StoredSchedule},
    telemetry::{Chain, OutageLog},
};

/// How often the schedules are compared with those of the other processes.
const CHECK_EVERY: Duration = Duration::from_secs(20);
/// The pause after an error, and while another process is about to set the next timer.
const RETRY: Duration = Duration::from_secs(1);
/// How long the start waits for the first timers.
const START_TIMEOUT: Duration = Duration::from_secs(5);

/// An error of the database during one pass over the schedules.
struct ReconcileError {
    /// The name of the schedule whose step has failed. `None` if the error concerns all schedules.
    schedule: Option<String>,
    error: StoreError,
}

impl ReconcileError {
    fn of(schedule: &str, error: StoreError) -> Self {
        Self {
            schedule: Some(schedule.to_owned()),
            error,
        }
    }
}

impl From<StoreError> for ReconcileError {
    fn from(error: StoreError) -> Self {
        Self {
            schedule: None,
            error,
        }
    }
}

/// The task that keeps the stored schedules and their timers in line with the schedules of the live processes.
pub(crate) struct ScheduleKeeper<S: RuntimeStore> {
    bus: Bus<S>,
    schedules: Vec<Recurring>,
}

impl<S: RuntimeStore> ScheduleKeeper<S> {
    pub(crate) fn new(
        bus: &Bus<S>,
        schedules: Vec<Result<Recurring, ScheduleError>>,
    ) -> Result<Self, ScheduleError> {
        let schedules = schedules.into_iter().collect::<Result<Vec<_>, _>>()?;
        let mut names = HashSet::new();
        if let Some(twice) = schedules
            .iter()
            .find(|schedule| !names.insert(schedule.name.clone()))
        {
            let why = "it was added twice; give each schedule its own name";
            return Err(ScheduleError::new(&twice.name, why));
        }
        let bus = bus.clone();
        Ok(Self { bus, schedules })
    }

    /// Returns the name and the definition of each schedule, for the runtime's entry in the database.
    pub(crate) fn describe(&self) -> BTreeMap<String, Uuid> {
        let describe = |schedule: &Recurring| (schedule.name.clone(), schedule.definition);
        self.schedules.iter().map(describe).collect()
    }

    /// Brings the timers up to date. The runtime calls this method before it starts the relay, so that the relay does
    /// not publish a schedule that this release has removed. After an error, [`run`](Self::run) tries again.
    pub(crate) async fn start(&self) {
        let settled = async { while self.reconcile().await.is_ok_and(|pause| pause.is_zero()) {} };
        let _ = timeout(START_TIMEOUT, settled).await;
        let now = self
            .bus
            .hooks()
            .clock
            .as_ref()
            .map_or_else(SystemTime::now, |now| now());
        for schedule in &self.schedules {
            let next_period = (schedule.period_after)(now).and_then(wire::rfc3339);
            tracing::info!(schedule = schedule.name, next_period, "the schedule starts");
        }
    }

    /// Keeps the timers up to date until the task is cancelled. After each pass, `report` gets the error, or `None`
    /// after a success.
    pub(crate) async fn run(self, report: impl Fn(Option<String>)) {
        let mut outage = OutageLog::new("setting the timers of schedules", self.bus.metrics());
        loop {
            // This future is created before the reads, so that it also sees a test that moves the clock during the
            // reads.
            let moved = self.bus.hooks().clock_moved();
            let pause = match self.reconcile().await {
                Ok(pause) => {
                    outage.worked("runtime");
                    report(None);
                    pause
                }
                // The error is not reported as a problem: this process has no schedule that could miss a period, and
                // other tasks already report an outage.
                Err(ReconcileError { error, .. }) if self.schedules.is_empty() => {
                    tracing::debug!(error = %Chain(&error), "the schedules could not be checked");
                    CHECK_EVERY
                }
                Err(failure) => {
                    outage.failed("runtime", &failure.error);
                    let name = failure.schedule.map(|name| format!("schedule `{name}`: "));
                    report(Some(format!(
                        "{}{}",
                        name.unwrap_or_default(),
                        Chain(&failure.error)
                    )));
                    RETRY
                }
            };
            let _ = timeout(pause.min(CHECK_EVERY), moved).await;
        }
    }

    /// Takes one `ScheduleStep` for each schedule, such as setting its next timer, and returns the time until the next
    /// step.
    async fn reconcile(&self) -> Result<Duration, ReconcileError> {
        let store = self.bus.store();
        // The schedules are read before the processes. A process registers before it changes a schedule. So the process
        // behind each change that is read here is in the list. In the opposite order, a new process could be missing
        // from the list, and its change would be undone.
        let stored = store.schedules().await?;
        if stored.is_empty() && self.schedules.is_empty() {
            return Ok(CHECK_EVERY);
        }
        let mut processes = store.processes().await?;
        processes.retain(|process| process.service == self.bus.service() && process.is_live());
        let now = store.current_time().await?;
        let mut pauses = Vec::new();
        for schedule in &stored {
            let pause = self.step(schedule, &processes, now).await;
            pauses.push(pause.map_err(|error| ReconcileError::of(&schedule.name, error)));
        }
        for schedule in &self.schedules {
            if stored.iter().all(|stored| stored.name != schedule.name) {
                let added = store.add_schedule(&schedule.name).await;
                let pause = added.map(|_| Duration::ZERO);
                pauses.push(pause.map_err(|error| ReconcileError::of(&schedule.name, error)));
            }
        }
        // The first error is returned only now, so that one failing schedule does not block the others.
        pauses
            .into_iter()
            .try_fold(CHECK_EVERY, |least, pause| Ok(least.min(pause?)))
    }

    /// Decides and takes the next step of one stored schedule. Returns the time until the schedule's next step.
    async fn step(
        &self,
        stored: &StoredSchedule,
        live: &[Process],
        now: SystemTime,
    ) -> Result<Duration, StoreError> {
        let store = self.bus.store();
        let name = &stored.name;
        let own = self
            .schedules
            .iter()
            .find(|schedule| schedule.name == *name);
        // If the live processes define a schedule differently, the definition of the newest process is in effect.
        let mut newest_first = live.iter().rev();
        let in_effect = newest_first.find_map(|process| process.description.schedules.get(name));
        let step = match (own, in_effect) {
            (None, None) => decide::for_abandoned_schedule(stored, now),
            (None, Some(_)) => ScheduleStep::Wait(CHECK_EVERY),
            // Another process's definition is in effect. This process checks again at the period, in case the other
            // process has stopped.
            (Some(own), Some(other)) if own.definition != *other => ScheduleStep::Wait(
                stored
                    .period
                    .duration_since(now)
                    .unwrap_or_default()
                    .max(RETRY),
            ),
            (Some(own), _) => decide::for_own_schedule(own, stored, now),
        };
        let changed = match (step, own) {
            (ScheduleStep::Wait(pause), _) => return Ok(pause),
            (ScheduleStep::Set(_), None) => false,
            (ScheduleStep::Set(period), Some(own)) => {
                let targets: Vec<&str> = own.targets.iter().map(String::as_str).collect();
                let salt = stored.salt.unwrap_or_else(uuid::Uuid::new_v4);
                let event = own.event(salt, period);
                let salted = StoredSchedule {
                    salt: Some(salt),
                    ..stored.clone()
                };
                let set = store.set_period(&salted, own.definition, period, &targets, &event);
                let is_set = set.await?;
                if is_set {
                    log_skipped(own, stored, period);
                }
                is_set
            }
            (ScheduleStep::Withdraw, _) => {
                let withdrawn = store.withdraw_period(stored).await?;
                if withdrawn && own.is_some() {
                    tracing::info!(schedule = name, "the schedule has changed");
                } else if withdrawn {
                    tracing::info!(
                        schedule = name,
                        "no running process has the schedule; it has no next period"
                    );
                }
                withdrawn
            }
            (ScheduleStep::Delete, _) => store.delete_schedule(stored).await?,
        };
        // If the row has not changed, another process has changed it first. The short pause lets that process finish.
        Ok(if changed { Duration::ZERO } else { RETRY / 10 })
    }
}

/// Logs the periods between the stored one and `next`, for which no process has set a timer.
fn log_skipped(schedule: &Recurring, stored: &StoredSchedule, next: SystemTime) {
    /// The count stops here, because a long outage of a frequent schedule skips millions of periods.
    const COUNTED: usize = 1000;
    // A new schedule has no definition yet, and no earlier period.
    if stored.definition.is_nil() {
        return;
    }
    let period_after = &schedule.period_after;
    let periods = successors(period_after(stored.period), |period| period_after(*period));
    let skipped = Vec::from_iter(periods.take_while(|period| *period < next).take(COUNTED));
    if let Some(first) = skipped.first() {
        let more = if skipped.len() == COUNTED {
            " or more"
        } else {
            ""
        };
        tracing::warn!(
            schedule = schedule.name,
            periods = %format_args!("{}{more}", skipped.len()),
            first_skipped = wire::rfc3339(*first),
            next_period = wire::rfc3339(next),
            "periods were skipped, because no process could set their timers"
        );
    }
}
