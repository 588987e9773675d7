//! This module records how far each consumer has read its streams, and delivers again what its database has lost.
//!
//! A position states that the database has each earlier message: in the inbox, in the queue, or as a dead letter. Usually the
//! position follows the durable's ack floor. In *doubt*, the record gets a range of messages, and the position passes that range
//! only after a *comparison* with the database. A comparison that finds nothing is invisible, so a doubt can be frequent.
//!
//! | file | job |
//! |---|---|
//! | `observation.rs` | decides when there is a doubt, and what to record. It is pure |
//! | `comparison.rs` | decides what to read, and what to copy into the consumer's queue. It is pure |
//! | `simulation.rs` | runs these two with several processes, and a database that loses commits |
//! | `consumer.rs`, `scan.rs` | read and write for one consumer |
//! | `keeper.rs` | connects the consumers of a runtime with its start, its watch and its stop |
//!
//! Only a fault of the *broker* replaces a durable. That *rewind* gets an id in the database first. The broker then replaces each
//! durable without that id, so that any number of processes can do the same rewind.

pub(crate) mod baseline;
mod comparison;
mod consumer;
mod failover;
mod keeper;
pub mod notices;
mod observation;
mod scan;
#[cfg(test)]
mod simulation;

pub(crate) use self::{
    keeper::{PositionKeeper, ProcessAdmission},
    scan::{Identified, Identify},
};
