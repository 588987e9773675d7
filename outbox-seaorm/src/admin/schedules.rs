//! Lists the schedules of a service with their runs.

use std::time::{Duration, SystemTime};

use outbox_core::{
    broker::DeadLetterId,
    serde_time,
    store::{HeldReason, SCHEDULE_PREFIX},
};
use serde::Serialize;

use super::{
    action::Action,
    error::AdminError,
    handle::Admin,
    selection::{MessageRef, Selection},
};
use crate::{
    db::dialect::sql,
    outbox::{held, timer_names},
};

const LIST: &str = "list the schedules";

/// A recurring event. Returned by [`Admin::schedules`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ScheduleSummary {
    /// The schedule's name.
    pub name: String,
    /// The time of the last period or extra run. It says when the event was due, and not whether a handler has succeeded.
    /// `None` before the first run.
    #[serde(with = "serde_time")]
    pub last_run_at: Option<SystemTime>,
    /// The time of the next period. `None` if an operator has cancelled that period, or if no process has the schedule.
    #[serde(with = "serde_time")]
    pub next_run_at: Option<SystemTime>,
    /// The scheduled events of the next period, one per target.
    pub timers: Vec<MessageRef>,
}

impl ScheduleSummary {
    /// Returns the action that publishes the schedule's event now. The next period stays as it is.
    ///
    /// The action copies the event of the next period. So it changes nothing without [`next_run_at`](Self::next_run_at).
    #[must_use]
    pub fn run_now(&self) -> Action {
        Action::Reschedule(Selection::Ids(self.timers.clone()), Duration::ZERO)
    }
}

impl Admin {
    /// Lists the service's schedules, sorted by name.
    pub async fn schedules(&self) -> Result<Vec<ScheduleSummary>, AdminError> {
        let store = self.store();
        let is_own = store.service.owns("service");
        let last_run = store.micros("last_run_at");
        let select = sql!(
            "SELECT name, {last_run} AS last_run FROM {store.tables().schedule} WHERE {is_own} ORDER BY name"
        );
        let schedules = store.fetch(LIST, store.statement(select), |row| {
            Ok(ScheduleSummary {
                name: row.get("name")?,
                last_run_at: row.get("last_run")?,
                next_run_at: None,
                timers: Vec::new(),
            })
        });
        let mut schedules = schedules.await?;
        for schedule in &mut schedules {
            self.add_timers(schedule).await?;
        }
        Ok(schedules)
    }

    async fn add_timers(&self, schedule: &mut ScheduleSummary) -> Result<(), AdminError> {
        let store = self.store();
        let name = format!("{SCHEDULE_PREFIX}{}", schedule.name);
        for (target, _) in store.tables().outboxes() {
            let key = timer_names::key(store.service.name(), target, &name);
            let select = sql!("SELECT held_id FROM {store.tables().timer} WHERE id = ${key}");
            let held_id = store.fetch_one(LIST, store.statement(select), |row| row.get("held_id"));
            if let Some(id) = held_id.await?
                && let Some(timer) = held::row(store, id).await?
                && timer.reason == HeldReason::Scheduled
            {
                schedule.next_run_at = SystemTime::now().checked_add(timer.due_in);
                schedule.timers.push(DeadLetterId::Outbox(id).into());
            }
        }
        Ok(())
    }
}
