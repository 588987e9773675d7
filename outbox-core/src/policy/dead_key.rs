//! This module defines what happens to an ordering key after one of its events has become a dead letter.

/// The policy for later events of an ordering key, after one of its events became a dead letter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum DeadKeyPolicy {
    /// Later events of the key are published or handled without the dead one, so a replayed event comes after them. In a
    /// consumer, they still wait for an event whose handler is missing, so that a rollback keeps the order.
    Skip,
    /// Later events of the key wait until you replay, discard or release the dead one, even if you change the policy. A
    /// replayed event comes before them. `outbox check` fails meanwhile.
    ///
    /// A saga's second start, a late reply, and another tenant's message for a saga block nothing. Neither does an
    /// announcement in the relay. A dead event in the relay blocks only the events of its own service.
    #[default]
    Block,
}
