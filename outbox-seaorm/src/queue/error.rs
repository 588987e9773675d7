//! Converts errors of the database into errors of a broker.

use outbox_core::{
    broker::{BrokerError, BrokerErrorKind},
    error::{StoreError, StoreErrorKind},
};

pub(crate) fn broker_error(error: StoreError) -> BrokerError {
    let kind = match error.kind() {
        StoreErrorKind::Unavailable | StoreErrorKind::Busy | StoreErrorKind::CommitUnknown => {
            BrokerErrorKind::Unavailable
        }
        StoreErrorKind::Schema | StoreErrorKind::Configuration => BrokerErrorKind::Configuration,
        _ => BrokerErrorKind::Other,
    };
    BrokerError::new(kind, "a statement for the queues in the database failed").with_source(error)
}
