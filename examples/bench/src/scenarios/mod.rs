//! The measurements. Each file is one scenario.

pub(crate) mod backfill;
pub(crate) mod consume;
pub(crate) mod crowded_queue;
pub(crate) mod dashboard;
pub(crate) mod drain;
pub(crate) mod full_server;
pub(crate) mod growth;
pub(crate) mod idle;
pub(crate) mod latency;
pub(crate) mod libraries;
pub(crate) mod limits;
pub(crate) mod ordered;
pub(crate) mod publish;
#[cfg(feature = "rabbitmq")]
pub(crate) mod rabbitmq;
pub(crate) mod replication;
pub(crate) mod statements;
pub(crate) mod stop;
pub(crate) mod traces;
