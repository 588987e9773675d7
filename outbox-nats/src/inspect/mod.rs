//! Answers the read-only queries of operators, about progress, messages, permissions and risky settings.

mod bisect;
pub(crate) mod found;
pub(crate) mod permissions;
pub(crate) mod progress;
pub(crate) mod repair;
pub(crate) mod search;
pub(crate) mod streams;
pub(crate) mod waiting;
pub(crate) mod warnings;
