//! The audit log stores the actions of operators, the messages of each action, and the pauses that actions have caused.

pub(crate) mod entry;
pub(crate) mod log;
