//! The tests that need servers. One program, so that tests which wait leave the processors to the others.
//! They start in the order of their names, so `adapters` and `admin`, whose tests wait long, come first.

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
