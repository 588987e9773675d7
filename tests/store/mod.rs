//! The SeaORM store keeps the contract of every trait method, on every database.

mod blocked_keys;
mod chains;
mod classify;
mod confirmed;
mod costs;
mod guard;
mod hold;
mod inbox;
mod insert;
mod lease;
mod migrate;
mod packets;
mod pages;
mod pools;
pub(crate) mod queues;
mod read;
pub(crate) mod support;
mod upstream;
mod v1;
mod versions;
