//! This module writes log lines and spans through `tracing`, and metrics through the `metrics` facade.

#[cfg(feature = "metrics")]
mod help;
mod metrics;
mod outage_log;
mod recorder;
mod trace;

pub(crate) use metrics::Metrics;
pub use outage_log::Chain;
pub(crate) use outage_log::{OutageLog, short};
pub(crate) use recorder::{describe_metrics, warn_without_recorder};
pub(crate) use trace::{
    OUTBOX, failed, handling, handling_part, handling_together, in_span, messaging_system,
    publishing, send_failed, sending,
};
