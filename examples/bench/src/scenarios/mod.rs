//! The measurements.

pub(crate) mod busy_key;
pub(crate) mod consume;
pub(crate) mod costs;
pub(crate) mod drain;
pub(crate) mod hour;
pub(crate) mod jetstream;
pub(crate) mod kept;
pub(crate) mod latency;
pub(crate) mod libraries;
pub(crate) mod limits;
pub(crate) mod operations;
pub(crate) mod processes;
pub(crate) mod publish;
pub(crate) mod replies;
pub(crate) mod sagas;
pub(crate) mod statements;
