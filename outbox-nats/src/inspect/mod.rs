//! Read-only questions of operators: progress, messages, permissions and dangerous settings.

pub(crate) mod permissions;
pub(crate) mod progress;
pub(crate) mod search;
pub(crate) mod stream_change;
pub(crate) mod streams;
pub(crate) mod warnings;
