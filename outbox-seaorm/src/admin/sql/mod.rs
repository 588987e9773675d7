//! Contains the statements that only the administration API runs.

pub(crate) mod changes;
pub(crate) mod discarded;
pub(crate) mod erasure;
mod extent;
pub(crate) mod handled;
pub(crate) mod ids;
pub(crate) mod obstacles;
pub(crate) mod queued;
pub(crate) mod replays;
pub(crate) mod retrying;
pub(crate) mod server;
pub(crate) mod trace;
pub(crate) mod unpublished;
