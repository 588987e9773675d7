//! This module converts outbox's errors into those of SeaORM and sqlx. The orphan rule allows these conversions only in
//! the crate that defines the errors.

use std::{io, sync::Arc};

use sea_orm::{ConnAcquireErr, DbErr, RuntimeErr};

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
        match error.source.filter(is_actionable).map(Self::from) {
            // Unlike the cause's text, the whole text names the event.
            None | Some(Self::Custom(_)) => Self::Custom(text),
            Some(cause) => cause,
        }
    }
}

/// An error of the database or of the pool becomes the error that sqlx has returned, with the database's code.
///
/// An error that outbox has found becomes `sqlx::Error::Configuration` or `sqlx::Error::Io`, with the `StoreError` among
/// its sources.
impl From<StoreError> for sqlx::Error {
    fn from(mut error: StoreError) -> Self {
        let text = Chain(&error).to_string();
        take_sqlx_error(&mut error).unwrap_or_else(|| wrap_for_sqlx(text, error))
    }
}

/// An event that is not valid becomes `sqlx::Error::Encode`. A deadlock, an outage and a constraint violation become the
/// error that sqlx has returned. Other errors are wrapped, because the database's message can quote the payload.
impl From<PublishError> for sqlx::Error {
    fn from(mut error: PublishError) -> Self {
        let text = Chain(&error).to_string();
        let Some(mut cause) = error.source.take() else {
            return Self::Encode(Box::new(error));
        };
        if is_actionable(&cause)
            && let Some(original) = take_sqlx_error(&mut cause)
        {
            return original;
        }
        wrap_for_sqlx(text, cause)
    }
}

/// Returns whether a program may want to match the database's own error.
fn is_actionable(cause: &StoreError) -> bool {
    let constraint = cause.original::<DbErr>().and_then(DbErr::sql_err);
    cause.kind() != StoreErrorKind::Other || constraint.is_some()
}

fn take_sqlx_error(error: &mut StoreError) -> Option<sqlx::Error> {
    // For a missing table, only outbox's text says what to do.
    if error.kind() == StoreErrorKind::Schema {
        return None;
    }
    match error.take_original()? {
        DbErr::Conn(RuntimeErr::SqlxError(error))
        | DbErr::Exec(RuntimeErr::SqlxError(error))
        | DbErr::Query(RuntimeErr::SqlxError(error)) => Arc::into_inner(error),
        DbErr::ConnectionAcquire(ConnAcquireErr::Timeout) => Some(sqlx::Error::PoolTimedOut),
        DbErr::ConnectionAcquire(ConnAcquireErr::ConnectionClosed) => Some(sqlx::Error::PoolClosed),
        _ => None,
    }
}

fn wrap_for_sqlx(text: String, source: StoreError) -> sqlx::Error {
    let kind = source.kind();
    let wrapped = WrappedError { text, source };
    match kind {
        StoreErrorKind::Configuration | StoreErrorKind::Schema => {
            sqlx::Error::Configuration(Box::new(wrapped))
        }
        _ => sqlx::Error::Io(io::Error::other(wrapped)),
    }
}
