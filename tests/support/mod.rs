//! Fixtures that several folders use.

pub(crate) mod quotes;
#[cfg(feature = "all")]
pub(crate) mod recorder;
pub(crate) mod server;
pub(crate) mod shop;
#[cfg(feature = "all")]
pub(crate) mod statements;
