//! What the clones of a store share in memory. No file here runs a statement.

#[cfg(feature = "testing")]
pub(crate) mod faults;
pub(crate) mod handled_counts;
pub(crate) mod in_flight;
pub(crate) mod notifier;
pub(crate) mod poll_rate;
pub(crate) mod ready;
pub(crate) mod stored;
pub(crate) mod tail;
