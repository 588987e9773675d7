//! The last version of each entity that a consumer has applied.

use std::future::Future;

use super::Store;
use crate::error::StoreError;

/// Remembers versions, for [`Context::is_next`](crate::Context::is_next).
pub trait VersionStore: Store {
    /// The last version of `entity` that `consumer` has applied; 0 if none. Until the end of `tx`, no other transaction changes
    /// a version above 0.
    ///
    /// # Errors
    ///
    /// [`StoreError`]; `Busy` if the wait for another transaction ended in a deadlock or a time-out.
    fn version(
        &self,
        tx: &Self::Tx,
        consumer: &str,
        entity: &str,
    ) -> impl Future<Output = Result<u64, StoreError>> + Send;

    /// Records inside `tx` the last version that `consumer` has applied. `applied` is the result of
    /// [`version`](Self::version).
    ///
    /// # Errors
    ///
    /// [`StoreError`]; `Busy` if another transaction has recorded the first version of `entity` meanwhile.
    fn set_version(
        &self,
        tx: &Self::Tx,
        consumer: &str,
        entity: &str,
        applied: u64,
        version: u64,
    ) -> impl Future<Output = Result<(), StoreError>> + Send;
}
