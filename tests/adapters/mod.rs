//! The brokers whose messages are moved into the queues in the database.

#[cfg(feature = "kafka")]
mod debezium;
#[cfg(feature = "kafka")]
mod kafka;
#[cfg(feature = "rabbitmq")]
mod queued;
#[cfg(feature = "rabbitmq")]
mod rabbitmq;
#[cfg(all(feature = "kafka", feature = "rabbitmq"))]
mod three_brokers;
