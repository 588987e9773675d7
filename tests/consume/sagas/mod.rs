//! Sagas, request and reply, and the announcements of dead letters.

mod announcements;
mod deadlines;
mod deploys;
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
mod requests;
mod rules;
pub(crate) mod tally;
#[cfg(feature = "all")]
mod waiting;
