//! Keeps one timer set for each schedule of the service. Each runtime does this, even if it has no schedule.

use std::{
    collections::{BTreeMap, HashSet},
    time::{Duration, SystemTime},
};

use tokio::time::timeout;
use uuid::Uuid;

use super::{
    decide::{self, Step},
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

struct Failure {
    /// `None` if the error concerns all schedules.
    schedule: Option<String>,
    error: StoreError,
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        Self {
            schedule: None,
            error,
        }
    }
}

pub(crate) struct Scheduler<S: RuntimeStore> {
    bus: Bus<S>,
    schedules: Vec<Recurring>,
}

impl<S: RuntimeStore> Scheduler<S> {
    pub(crate) fn new(
        bus: &Bus<S>,
        schedules: Vec<Result<Recurring, ScheduleError>>,
    ) -> Result<Self, ScheduleError> {
        let schedules = schedules.into_iter().collect::<Result<Vec<_>, _>>()?;
        let mut names = HashSet::new();
        if let Some(twice) = schedules.iter().find(|it| !names.insert(it.name.clone())) {
            let why = "it was added twice; give each schedule its own name";
            return Err(ScheduleError::new(&twice.name, why));
        }
        let bus = bus.clone();
        Ok(Self { bus, schedules })
    }

    /// For the runtime's entry in the database.
    pub(crate) fn describe(&self) -> BTreeMap<String, Uuid> {
        let describe = |it: &Recurring| (it.name.clone(), it.definition);
        self.schedules.iter().map(describe).collect()
    }

    /// Called before the relay starts, so that it does not publish a schedule that this release has removed. After an error,
    /// [`run`](Self::run) tries again.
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
            let next_period = (schedule.after)(now).and_then(wire::rfc3339);
            tracing::info!(schedule = schedule.name, next_period, "the schedule starts");
        }
    }

    /// Calls `report` with the current error.
    pub(crate) async fn run(self, report: impl Fn(Option<String>)) {
        let mut outage = OutageLog::new("setting the timers of schedules");
        loop {
            // Before the reads, so that no move of a test's clock is missed.
            let moved = self.bus.hooks().clock_moved();
            let pause = match self.reconcile().await {
                Ok(pause) => {
                    outage.worked("runtime");
                    report(None);
                    pause
                }
                // Other tasks report an outage, and no period of this process is at stake.
                Err(Failure { error, .. }) if self.schedules.is_empty() => {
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

    /// Takes one step for each schedule, and returns the time until the next step.
    async fn reconcile(&self) -> Result<Duration, Failure> {
        let store = self.bus.store();
        // In this order: a process registers before it changes a schedule, so its change is not undone here.
        let stored = store.schedules().await?;
        if stored.is_empty() && self.schedules.is_empty() {
            return Ok(CHECK_EVERY);
        }
        let mut processes = store.processes().await?;
        processes.retain(|process| process.service == self.bus.service() && process.is_live());
        let now = store.current_time().await?;
        let mut pauses = Vec::new();
        for schedule in &stored {
            pauses.push((&schedule.name, self.step(schedule, &processes, now).await));
        }
        for schedule in &self.schedules {
            if stored.iter().all(|it| it.name != schedule.name) {
                let added = store.add_schedule(&schedule.name).await;
                pauses.push((&schedule.name, added.map(|_| Duration::ZERO)));
            }
        }
        let mut pauses = pauses.into_iter();
        pauses.try_fold(CHECK_EVERY, |least, (name, pause)| match pause {
            Ok(pause) => Ok(least.min(pause)),
            Err(error) => Err(Failure {
                schedule: Some(name.clone()),
                error,
            }),
        })
    }

    async fn step(
        &self,
        stored: &StoredSchedule,
        live: &[Process],
        now: SystemTime,
    ) -> Result<Duration, StoreError> {
        let (store, name) = (self.bus.store(), &stored.name);
        let own = self.schedules.iter().find(|it| it.name == *name);
        let mut newest_first = live.iter().rev();
        let in_effect = newest_first.find_map(|process| process.description.schedules.get(name));
        let step = match (own, in_effect) {
            (None, None) => decide::abandoned(stored, now),
            (None, Some(_)) => Step::Wait(CHECK_EVERY),
            // This process takes over if the other one stops.
            (Some(own), Some(other)) if own.definition != *other => Step::Wait(
                stored
                    .period
                    .duration_since(now)
                    .unwrap_or_default()
                    .max(RETRY),
            ),
            (Some(own), _) => decide::own(own, stored, now),
        };
        let changed = match (step, own) {
            (Step::Wait(pause), _) => return Ok(pause),
            (Step::Set(_), None) => false,
            (Step::Set(period), Some(own)) => {
                let targets: Vec<&str> = own.targets.iter().map(String::as_str).collect();
                let event = own.event(self.bus.service(), period);
                let set = store.set_period(stored, own.definition, period, &targets, &event);
                set.await?
            }
            (Step::Withdraw, _) => {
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
            (Step::Delete, _) => store.delete_schedule(stored).await?,
        };
        // Otherwise another process was faster.
        Ok(if changed { Duration::ZERO } else { RETRY / 10 })
    }
}
