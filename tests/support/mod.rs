//! Fixtures that several folders use.

pub(crate) mod recorder;
pub(crate) mod server;
pub(crate) mod shop;
