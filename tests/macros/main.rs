//! The code that the macros generate, seen from a crate that uses them.

#![allow(missing_docs, missing_debug_implementations)]
#![allow(clippy::panic, clippy::unwrap_used, clippy::expect_used)]
// Neither macro may bring warnings into the user's code.
#![deny(warnings)]

extern crate outbox as renamed;

mod attributes;
mod by_macro_rules;
mod core_set;
mod enums;
mod handlers;
mod keys;
mod names;
mod subjects;
mod ui;
mod upcast;
mod with_serde;
