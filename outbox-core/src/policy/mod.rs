//! The relay and the consumers share these policies.

mod backoff;
mod dead_key;

pub use backoff::Backoff;
pub use dead_key::DeadKeyPolicy;
