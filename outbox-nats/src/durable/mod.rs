//! Manages durables. A durable is the server's record of one consumer in one stream, with its filters and its position.
//!
//! The modules create durables, correct their settings, and keep them from missing messages after a deletion, a loss of
//! messages or a change of subjects.

pub(crate) mod added;
pub(crate) mod backfill;
pub(crate) mod backfill_state;
pub(crate) mod disjoint;
pub(crate) mod moved;
pub(crate) mod old_filters;
pub(crate) mod passed;
pub(crate) mod position;
pub(crate) mod recorded;
pub(crate) mod restart;
pub(crate) mod settings;
pub(crate) mod spec;
pub(crate) mod start;
pub(crate) mod transform;
pub(crate) mod truncation;
pub(crate) mod twin;
