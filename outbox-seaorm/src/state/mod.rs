//! The state that the clones of one `SeaOrm` value share in memory. No file in this folder runs a statement.

pub(crate) mod appended;
pub(crate) mod background;
pub(crate) mod broadcast;
#[cfg(feature = "testing")]
pub(crate) mod faults;
pub(crate) mod handled_counts;
pub(crate) mod in_flight;
pub(crate) mod job_usage;
pub(crate) mod notices;
pub(crate) mod notifier;
pub(crate) mod poll_rate;
pub(crate) mod prefetch;
#[cfg(feature = "sagas")]
pub(crate) mod reply_waiters;
pub(crate) mod stored;
pub(crate) mod subscriptions;
