//! Several services on one NATS or in one database. They run in one process, with the default settings.

mod brokers;
mod comparison;
mod consumers;
mod copies;
mod deploys;
mod identity;
mod installations;
mod jobs;
mod lookalikes;
mod operators;
mod previous_release;
mod processes;
mod record;
mod renames;
mod routine;
mod scene;
mod support;
