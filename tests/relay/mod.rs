//! The relay, from the outbox to the broker.

mod debezium;
mod key_order;
mod queues;
mod relaying;
mod replication;
mod resending;
mod several_brokers;
