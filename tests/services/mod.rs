//! Several services on one NATS or in one database. They run in one process, with the default settings.

mod brokers;
mod consumers;
mod installations;
mod jobs;
mod operators;
mod processes;
mod renames;
mod support;
