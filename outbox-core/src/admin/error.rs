//! Errors of the administration API.

use crate::broker::BrokerError;
use crate::error::StoreError;

/// A request of the administration API failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// The database returned an error.
    #[error("the request to the database failed")]
    Store(#[from] StoreError),
    /// The broker returned an error.
    #[error("the request to the broker failed")]
    Broker(#[from] BrokerError),
    /// The request cannot be carried out. The text says why.
    #[error("{0}")]
    Refused(String),
}
