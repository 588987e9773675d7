//! The SeaORM store keeps the contract of every trait method, on every database.

#[cfg(feature = "all")]
mod access;
#[cfg(feature = "all")]
mod blocked_keys;
#[cfg(feature = "all")]
mod chains;
#[cfg(feature = "all")]
mod classify;
#[cfg(feature = "all")]
mod confirmed;
#[cfg(feature = "all")]
mod costs;
mod guard;
#[cfg(feature = "all")]
mod hold;
mod inbox;
#[cfg(feature = "all")]
mod insert;
#[cfg(feature = "all")]
mod lease;
#[cfg(feature = "all")]
mod migrate;
#[cfg(feature = "all")]
mod packets;
#[cfg(feature = "all")]
mod pages;
#[cfg(feature = "all")]
mod pools;
pub(crate) mod queues;
#[cfg(feature = "all")]
mod read;
#[cfg(feature = "all")]
mod samples;
pub(crate) mod support;
#[cfg(feature = "all")]
mod upstream;
#[cfg(feature = "all")]
mod v1;
#[cfg(feature = "all")]
mod versions;
