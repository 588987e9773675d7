//! Traffic from end to end, in separate processes.

pub(crate) mod driver;
pub(crate) mod process;
pub(crate) mod service;
pub(crate) mod turns;
pub(crate) mod without_library;
