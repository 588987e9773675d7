//! Conversions into SeaORM's error. They are in this crate, because only the crate of a type can convert it into a foreign one.

use std::sync::Arc;

use sea_orm::{DbErr, RuntimeErr};

use crate::{
    error::{PublishError, StoreError, StoreErrorKind},
    telemetry::Chain,
};

/// `Arc` hides the type of the error in it, but not that of its source.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Busy(#[source] StoreError);

/// An error of the database becomes the `DbErr` that SeaORM has returned, with the database's code and message.
impl From<StoreError> for DbErr {
    fn from(error: StoreError) -> Self {
        if let Some(original) = error.original::<Self>() {
            return original.clone();
        }
        let text = Chain(&error).to_string();
        match error.kind() {
            StoreErrorKind::Unavailable | StoreErrorKind::CommitUnknown => {
                Self::Conn(RuntimeErr::Internal(text))
            }
            // This must not use a handler's attempt. No other variant keeps a source.
            StoreErrorKind::Busy => Self::TryIntoErr {
                from: "StoreError",
                into: "DbErr",
                source: Arc::new(Busy(error)),
            },
            _ => Self::Custom(text),
        }
    }
}

/// A deadlock, an outage and what `sql_err()` recognises become the `DbErr` that SeaORM has returned. Other errors become
/// `DbErr::Custom`, because the database's message can quote the payload.
impl From<PublishError> for DbErr {
    fn from(error: PublishError) -> Self {
        let text = Chain(&error).to_string();
        let is_actionable = |cause: &StoreError| {
            let constraint = cause.original::<Self>().and_then(Self::sql_err);
            cause.kind() != StoreErrorKind::Other || constraint.is_some()
        };
        let cause = error.source.filter(is_actionable);
        cause.map_or(Self::Custom(text), Self::from)
    }
}
