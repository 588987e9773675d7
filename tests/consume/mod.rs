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
mod retries;
mod service;
mod services;
mod shared_transaction;
mod stalls;
mod streams;
mod world;
