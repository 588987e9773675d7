//! The audit log: the actions of operators, their messages, and the pauses that they have caused.

pub(crate) mod entry;
pub(crate) mod log;
