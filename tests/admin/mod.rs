//! The tools of operators: the administration API, the command and the dashboard.

mod browser;
pub(crate) mod client;
pub(crate) mod command_line;
mod confirmations;
mod dashboard;
mod erasure;
mod held_events;
mod incidents;
#[cfg(feature = "all")]
mod large_actions;
mod lists;
mod losses;
mod pausing;
mod problems;
mod replays;
mod restores;
mod search;
mod unforeseen;
mod unread;
