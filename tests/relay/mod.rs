//! The relay, from the outbox to the broker.

mod commit_order;
#[cfg(feature = "all")]
pub(crate) mod debezium;
mod key_order;
mod queues;
mod relaying;
#[cfg(feature = "all")]
mod replication;
#[cfg(feature = "all")]
mod resending;
mod several_brokers;
