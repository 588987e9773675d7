//! Gives access to the database: connections, transactions, errors, and the SQL that differs by database.
//!
//! This folder imports no other folder of the crate.

mod auto_rollback;
pub(crate) mod batches;
pub(crate) mod clock;
mod code;
pub(crate) mod combined_begin;
pub(crate) mod connection_limit;
pub(crate) mod dialect;
pub(crate) mod driver;
pub(crate) mod echo;
pub(crate) mod error;
pub(crate) mod failover;
pub(crate) mod guard;
mod handle;
pub(crate) mod handler_transaction;
pub(crate) mod header_facts;
pub(crate) mod id_pages;
pub(crate) mod index_scan;
pub(crate) mod keyed_events;
pub(crate) mod last_statements;
mod libraries;
pub(crate) mod opaque;
pub(crate) mod packet;
pub(crate) mod page;
mod pool_role;
pub(crate) mod pooler;
pub(crate) mod pools;
pub(crate) mod public_access;
pub(crate) mod retry;
pub(crate) mod rollback;
pub(crate) mod row_security;
pub(crate) mod rows;
pub(crate) mod service;
pub(crate) mod single_flight;
pub(crate) mod system_transaction;
pub(crate) mod tables;
pub(crate) mod tenant;
pub(crate) mod text;
mod uncancelled;
pub(crate) mod unguarded;
pub(crate) mod upstream;

pub(crate) use handle::{Db, SharedRow, Upsert, step, with_ascii_fallback};
