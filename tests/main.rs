//! The tests that need servers. One program, so that tests which wait leave the processors to the others.

// Only the tests of the feature `all` use some of the fixtures.
#![cfg_attr(not(feature = "all"), allow(dead_code))]

mod adapters;
mod admin;
mod checks;
mod conformance;
mod consume;
mod faults;
mod guide;
#[path = "harness/tests.rs"]
mod harness;
mod nats;
mod publish;
mod relay;
mod runtime;
mod services;
mod store;
mod support;
