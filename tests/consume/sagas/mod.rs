//! Sagas, request and reply, and the announcements of dead letters.

mod announcements;
mod batch;
mod cancellations;
mod dead_keys;
mod deadlines;
mod deploys;
pub(super) mod fixture;
mod identity;
#[cfg(feature = "all")]
mod kills;
#[cfg(feature = "all")]
mod kit;
#[cfg(feature = "all")]
mod meal;
#[cfg(feature = "all")]
mod meal_events;
#[cfg(feature = "all")]
mod operators;
mod order;
mod outcomes;
mod payloads;
mod requests;
mod rules;
mod stalls;
mod steps;
#[cfg(feature = "all")]
mod subscription;
pub(crate) mod tally;
#[cfg(feature = "all")]
mod waiting;
