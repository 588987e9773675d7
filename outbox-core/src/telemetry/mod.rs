//! This module writes log lines and spans through `tracing`, and metrics through the `metrics` facade.

mod metrics;
mod outage_log;
mod trace;

pub(crate) use metrics::*;
pub use outage_log::Chain;
pub(crate) use outage_log::{OutageLog, short};
pub(crate) use trace::{failed, handling, handling_part, handling_together, publishing, sending};
