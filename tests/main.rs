//! The tests that need servers. One program, so that tests which wait leave the processors to the others.
//! They start in the order of their names, so `adapters` and `broker`, whose tests wait most, come first.

mod adapters;
mod broker;
mod checks;
mod conformance;
mod consume;
mod faults;
mod guarantees;
#[path = "harness/tests.rs"]
mod harness;
mod services;
mod store;
