//! Consumers: the matrix of their guarantees, and the tests of single features.

mod batches;
mod cell;
mod clock;
mod codecs;
mod connections;
mod consuming;
mod database_broker;
mod duplicates;
mod entity_versions;
mod event_versions;
mod every_instance;
mod foreign;
pub(crate) mod identity;
pub(crate) mod layers;
mod matrix;
mod missing_rows;
mod no_transaction;
mod ordered;
mod positions;
mod procedures;
mod publish;
mod retries;
mod service;
mod services;
mod shared_failures;
mod shared_transaction;
#[cfg_attr(not(any(feature = "kafka", feature = "rabbitmq")), allow(unused))]
mod source;
mod stalls;
mod streams;
mod world;
