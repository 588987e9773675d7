//! Optional: confirmed events are kept for some minutes, so that those that a stream loses can be published again.

use std::{future::Future, time::Duration};

use uuid::Uuid;

use super::{Store, lease::Lease};
use crate::{
    error::{StoreError, StoreErrorKind},
    message::row::Settled,
};

/// Keeps confirmed events for [`RelayOptions::keep_confirmed`](crate::RelayOptions::keep_confirmed).
///
/// For a store that cannot do this, write an empty `impl`. Relays with the option then log an error that says so.
pub trait ConfirmedStore: Store {
    /// Moves confirmed rows to the table of confirmed events, by number and id, instead of deleting them as
    /// [`settle`](super::RelayStore::settle) does. Not fenced. Returns how many there were.
    ///
    /// # Errors
    ///
    /// [`StoreError`]; the rows are still in the outbox, unless a commit's outcome is unknown.
    fn keep(
        &self,
        target: &str,
        rows: &[Settled],
    ) -> impl Future<Output = Result<u64, StoreError>> + Send {
        let _ = (target, rows);
        async {
            let message = "this store cannot keep confirmed events: remove `keep_confirmed` from the relay's options";
            Err(StoreError::new(
                StoreErrorKind::Configuration,
                "keep confirmed events",
                message,
            ))
        }
    }

    /// Deletes up to `limit` confirmed events of a stream that have been kept for longer than `age`. Returns how
    /// many.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    fn prune_kept(
        &self,
        target: &str,
        stream: &str,
        age: Duration,
        limit: u32,
    ) -> impl Future<Output = Result<u64, StoreError>> + Send {
        let _ = (target, stream, age, limit);
        async { Ok(0) }
    }

    /// The streams that confirmed the kept events.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    fn kept_streams(
        &self,
        target: &str,
    ) -> impl Future<Output = Result<Vec<String>, StoreError>> + Send {
        let _ = target;
        async { Ok(Vec::new()) }
    }

    /// Sequence and message id of the last kept event of a stream, up to a sequence.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the database is unavailable, or refuses a statement.
    fn last_kept(
        &self,
        target: &str,
        stream: &str,
        up_to: u64,
    ) -> impl Future<Output = Result<Option<(u64, Uuid)>, StoreError>> + Send {
        let _ = (target, stream, up_to);
        async { Ok(None) }
    }

    /// Moves up to `limit` kept events of a stream back to the outbox, from a sequence on, in the order of their
    /// sequences. They get their old numbers, as in [`requeue`](super::RelayStore::requeue). Fenced. Returns how many.
    ///
    /// # Errors
    ///
    /// Fenced, and nothing was moved.
    fn return_kept(
        &self,
        lease: &Lease,
        stream: &str,
        from: u64,
        limit: u32,
    ) -> impl Future<Output = Result<u64, StoreError>> + Send {
        let _ = (lease, stream, from, limit);
        async { Ok(0) }
    }
}
