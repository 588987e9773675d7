//! Consumers: the matrix of their guarantees, and the tests that need only some of its cells.

mod cell;
mod clock;
mod codecs;
mod connections;
mod every_instance;
mod foreign;
mod matrix;
mod missing_rows;
mod procedures;
mod publish;
mod retries;
mod service;
mod services;
mod shared_transaction;
#[cfg_attr(not(any(feature = "kafka", feature = "rabbitmq")), allow(unused))]
mod source;
mod stalls;
mod streams;
mod world;
