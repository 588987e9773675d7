//! The state of a service's schedules, which its processes share.

use std::{
    future::Future,
    time::{Duration, SystemTime},
};

use uuid::Uuid;

use super::Store;
use crate::{error::StoreError, message::row::OutboxRecord};

/// A schedule, and the latest period for which a timer was set.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "store adapters build it")]
pub struct StoredSchedule {
    /// The schedule's name.
    pub name: String,
    /// A hash of its expression, time zone, event and targets.
    pub definition: Uuid,
    /// The time of the period.
    pub period: SystemTime,
    /// The state of the period's timer.
    pub state: PeriodState,
}

/// The state of the timer of a period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(clippy::exhaustive_enums, reason = "store adapters match it")]
pub enum PeriodState {
    /// It was set. A relay or an operator can have taken it since.
    Set,
    /// It was withdrawn in time, so the period is not published.
    Withdrawn,
    /// It was gone when it was to be withdrawn, so the period must not get another one.
    Spent,
}

/// Keeps the schedules of a service.
///
/// Each change takes the schedule as it was read. If another process has changed it since, nothing happens, and the result is
/// `false`.
#[allow(clippy::missing_errors_doc, reason = "each fails if the database does")]
pub trait ScheduleStore: Store {
    /// The schedules of this service.
    fn schedules(&self) -> impl Future<Output = Result<Vec<StoredSchedule>, StoreError>> + Send;

    /// Adds a schedule whose period is long ago and spent, unless there is one of this name.
    fn add_schedule(&self, name: &str) -> impl Future<Output = Result<bool, StoreError>> + Send;

    /// Stores `definition` and `period`, and sets a timer for `period`, in one transaction. The timer of the earlier period stays.
    fn set_period(
        &self,
        old: &StoredSchedule,
        definition: Uuid,
        period: SystemTime,
        targets: &[&str],
        record: &OutboxRecord,
    ) -> impl Future<Output = Result<bool, StoreError>> + Send;

    /// Cancels the timer of the period, and stores whether that was in time, in one transaction.
    fn withdraw_period(
        &self,
        old: &StoredSchedule,
    ) -> impl Future<Output = Result<bool, StoreError>> + Send;

    /// Deletes a schedule that has no timer.
    fn delete_schedule(
        &self,
        old: &StoredSchedule,
    ) -> impl Future<Output = Result<bool, StoreError>> + Send;

    /// The present, by the store's clock.
    fn current_time(&self) -> impl Future<Output = Result<SystemTime, StoreError>> + Send;

    /// Resolves when a test moves the store's clock after this call, and after `longest` at the latest.
    fn clock_moved(&self, longest: Duration) -> impl Future<Output = ()> + Send;
}
