//! Contains the statements that only the administration API runs.

pub(crate) mod changes;
pub(crate) mod discarded;
pub(crate) mod handled;
pub(crate) mod obstacles;
pub(crate) mod replays;
pub(crate) mod retrying;
pub(crate) mod server;
pub(crate) mod trace;
