//! Schedules that no process continues.

use outbox_core::{
    Problem,
    error::StoreError,
    internal::one_line,
    store::{PeriodState, RuntimeStore, StoredSchedule},
};

use super::thresholds::{LATE, late};
use crate::admin::handle::Admin;

impl Admin {
    /// The relay of another service can have published the last period, so no backlog shows this.
    pub(super) async fn stalled_schedules(&self) -> Result<Vec<Problem>, StoreError> {
        let mut schedules = self.store().schedules().await?;
        schedules.retain(|schedule| schedule.state == PeriodState::Set);
        if schedules.is_empty() {
            return Ok(Vec::new());
        }
        let now = self.store().current_time().await?;
        let stalled = |schedule: &StoredSchedule| {
            let since = late(now.duration_since(schedule.period).ok(), LATE)?;
            Some(Problem::ScheduleStalled {
                schedule: one_line(&schedule.name, 100),
                error: "its last period has passed, and no process has set the next one".to_owned(),
                since: Some(since),
            })
        };
        Ok(schedules.iter().filter_map(stalled).collect())
    }
}
