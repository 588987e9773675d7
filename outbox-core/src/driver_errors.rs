//! This module converts outbox's errors into those of SeaORM and sqlx. The orphan rule allows these conversions only in
//! the crate that defines the errors.

use std::{io, sync::Arc};

use sea_orm::{DbErr, RuntimeErr};

use crate::{
    error::{PublishError, StoreError, StoreErrorKind},
    telemetry::Chain,
};

/// Wraps a `StoreError` for `DbErr::TryIntoErr` and `io::Error`. Both hide the error that they contain from a downcast.
/// As this wrapper's source, the `StoreError` is found by a search through the error's sources.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
struct WrappedError {
    text: String,
    source: StoreError,
}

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
            // A deadlock or a lock time-out must not count as a failed attempt of the handler. The consumer recognises
            // these errors by the `StoreError`, so the `DbErr` must keep it. `TryIntoErr` is the only variant that
            // keeps a source.
            StoreErrorKind::Busy => Self::TryIntoErr {
                from: "StoreError",
                into: "DbErr",
                source: Arc::new(WrappedError {
                    text,
                    source: error,
                }),
            },
            _ => Self::Custom(text),
        }
    }
}

/// A deadlock, an outage, and a constraint violation that `sql_err()` recognises become the `DbErr` that SeaORM has
/// returned. Other errors become `DbErr::Custom`, because the database's message can quote the payload.
impl From<PublishError> for DbErr {
    fn from(error: PublishError) -> Self {
        let text = Chain(&error).to_string();
        let is_actionable = |cause: &StoreError| {
            let constraint = cause.original::<Self>().and_then(Self::sql_err);
            cause.kind() != StoreErrorKind::Other || constraint.is_some()
        };
        match error.source.filter(is_actionable).map(Self::from) {
            // Unlike the cause's text, the whole text names the event.
            None | Some(Self::Custom(_)) => Self::Custom(text),
            Some(cause) => cause,
        }
    }
}

/// The error becomes `sqlx::Error::Io`, with the `StoreError` among its sources.
impl From<StoreError> for sqlx::Error {
    fn from(source: StoreError) -> Self {
        let text = Chain(&source).to_string();
        Self::Io(io::Error::other(WrappedError { text, source }))
    }
}

/// An event that is not valid becomes `sqlx::Error::Encode`. A failed INSERT becomes `sqlx::Error::Io`, with the
/// `StoreError` among its sources.
impl From<PublishError> for sqlx::Error {
    fn from(mut error: PublishError) -> Self {
        let text = Chain(&error).to_string();
        match error.source.take() {
            Some(source) => Self::Io(io::Error::other(WrappedError { text, source })),
            None => Self::Encode(Box::new(error)),
        }
    }
}
