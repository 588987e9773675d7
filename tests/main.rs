//! The tests that need servers. One program, so that tests which wait leave the processors to the others.
//!
//! `tests/run` compiles only the main path. The feature `all` adds the other modules.

// Only the tests of the feature `all` use some of the fixtures.
#![cfg_attr(not(feature = "all"), allow(dead_code, unused_macros))]

mod consume;
mod faults;
mod publish;
mod relay;
mod store;
mod support;

#[cfg(feature = "all")]
mod adapters;
#[cfg(feature = "all")]
mod admin;
#[cfg(feature = "all")]
mod checks;
#[cfg(feature = "all")]
mod conformance;
#[cfg(feature = "all")]
mod drivers;
#[cfg(feature = "all")]
mod guide;
#[cfg(feature = "all")]
#[path = "harness/tests.rs"]
mod harness;
#[cfg(feature = "all")]
mod nats;
#[cfg(feature = "all")]
mod runtime;
#[cfg(feature = "all")]
mod services;
