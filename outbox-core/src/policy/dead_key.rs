//! This module defines what happens to an ordering key after one of its events has become a dead letter.

/// The policy for later events of an ordering key, after one of its events became a dead letter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum DeadKeyPolicy {
    /// Later events of the key are published or handled without the dead one. In a consumer, they still wait for an
    /// event whose handler is missing, so that a rollback keeps the order.
    #[default]
    Skip,
    /// Later events of the key wait until you replay or discard the dead one, even if you change the policy. A replayed
    /// event comes before them.
    Block,
}
