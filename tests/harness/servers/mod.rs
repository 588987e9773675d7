//! The servers that tests start.

pub(crate) mod certificates;
pub(crate) mod database_server;
#[cfg(feature = "kafka")]
pub(crate) mod kafka;
pub(crate) mod mysql;
pub(crate) mod nats;
pub(crate) mod nats_cluster;
pub(crate) mod nats_config;
pub(crate) mod nats_layouts;
pub(crate) mod nginx;
pub(crate) mod pgbouncer;
pub(crate) mod postgres;
pub(crate) mod rabbitmq;
pub(crate) mod replicated;
pub(crate) mod sqlite;
