//! Classifies the errors of SeaORM and sqlx, and converts them to store errors that quote no data.

use std::{error::Error, fmt};

use outbox_core::{
    HandlerError,
    error::{BoxError, StoreError, StoreErrorKind},
    store::EarlyEnd,
};
use sea_orm::{ConnAcquireErr, DbErr, RuntimeErr, TransactionError};

use crate::db::{code::POOLER_ADVICE, text::clip};

/// The message for a pool's time-out. It lists the possible causes, because sqlx hides why it could not connect.
const NO_CONNECTION: &str = "no connection of the pool became free in time: all are in use, or the database is down or \
    at its connection limit (`max_connections`, `CONNECTION LIMIT`)";

/// The message for an answer that belongs to another statement.
pub(crate) const OUT_OF_STEP: &str = "the connection is out of step with its server, as after a `COPY` or a statement that \
    was abandoned half way: run each operation of the transaction to its end";

pub(crate) const NESTED_BEGIN: &str = EarlyEnd::NESTED_BEGIN;

/// An error of the database or its driver, as the source of a
/// [`StoreError`](outbox_core::error::StoreError).
///
/// Databases quote values in their messages. So messages about data are replaced, and the details and the statement are
/// left out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatabaseError {
    code: Option<String>,
    /// The value of `code`, with the database that it comes from.
    typed_code: Code,
    message: String,
    duplicate: bool,
    /// The kind that [`classify`] returns for the original error.
    kind: Option<StoreErrorKind>,
}

impl DatabaseError {
    pub(crate) fn text(message: impl Into<String>) -> Self {
        Self {
            code: None,
            message: message.into(),
            duplicate: false,
            typed_code: Code::Unknown,
            kind: None,
        }
    }

    /// Returns whether a unique key refused the row.
    pub(crate) const fn is_duplicate(&self) -> bool {
        self.duplicate
    }

    /// Returns whether the error is one of outbox's own, with this `message`.
    pub(crate) fn says(&self, message: &str) -> bool {
        self.message == message
    }

    /// The database's own code: PostgreSQL's SQLSTATE, MySQL's number, SQLite's extended code.
    #[must_use]
    pub fn code(&self) -> Option<&str> {
        self.code.as_deref()
    }
}

impl fmt::Display for DatabaseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.code {
            Some(code) => write!(f, "{} (code {code})", self.message),
            None => f.write_str(&self.message),
        }
    }
}

impl Error for DatabaseError {}

impl From<&DbErr> for DatabaseError {
    fn from(error: &DbErr) -> Self {
        let mut converted = match error {
            DbErr::Conn(RuntimeErr::SqlxError(error))
            | DbErr::Exec(RuntimeErr::SqlxError(error))
            | DbErr::Query(RuntimeErr::SqlxError(error)) => Self::of_driver(error.as_ref()),
            DbErr::ConnectionAcquire(ConnAcquireErr::Timeout) => Self::text(NO_CONNECTION),
            DbErr::ConnectionAcquire(ConnAcquireErr::ConnectionClosed) => {
                Self::text("the pool is closed")
            }
            DbErr::Conn(_) => Self::text("not connected"),
            // This crate or SeaORM has written the message, so it contains no data.
            DbErr::Exec(RuntimeErr::Internal(message)) => Self::text(message.as_str()),
            DbErr::Type(_) | DbErr::TryIntoErr { .. } => {
                Self::text("a column has an unexpected type")
            }
            _ => Self::text("an error of the database library"),
        };
        converted.kind = classify(error);
        converted
    }
}

impl DatabaseError {
    /// Converts an error of sqlx. An implementation of `From` would show the driver's type in the public interface.
    fn of_driver(error: &sqlx::Error) -> Self {
        match error {
            sqlx::Error::Database(error) => {
                let code = Code::of(error.as_ref());
                let message = match (code.may_quote_data(), error.constraint()) {
                    (false, _) => clip(Some(error.message())).unwrap_or_default(),
                    (true, Some(constraint)) => {
                        format!("a row violates the constraint `{constraint}`")
                    }
                    (true, None) => code.description().to_owned(),
                };
                Self {
                    code: code.text(),
                    message,
                    duplicate: error.is_unique_violation(),
                    kind: Some(code.kind()),
                    typed_code: code,
                }
            }
            sqlx::Error::Io(error) => Self::text(format!("connection: {error}")),
            sqlx::Error::Tls(_) => Self::text("TLS with the database failed"),
            sqlx::Error::Protocol(_) => Self::text(OUT_OF_STEP),
            sqlx::Error::PoolTimedOut => Self::text(NO_CONNECTION),
            sqlx::Error::PoolClosed => Self::text("the pool is closed"),
            sqlx::Error::WorkerCrashed => Self::text("the connection's thread ended"),
            sqlx::Error::BeginFailed => Self::text("BEGIN did not begin a transaction"),
            sqlx::Error::ColumnDecode { index, .. } => {
                Self::text(format!("column {index} has an unexpected type"))
            }
            sqlx::Error::ColumnNotFound(name) => Self::text(format!("column {name} is missing")),
            sqlx::Error::Decode(_) => Self::text("a column has an unexpected type"),
            _ => Self::text("an error of the database driver"),
        }
    }
}

/// Returns the store error for an `operation` that has failed with `error`.
pub(crate) fn failed(operation: &'static str, error: &DbErr) -> StoreError {
    let kind = kind(error).unwrap_or(StoreErrorKind::Other);
    let mut cause = DatabaseError::from(error);
    if kind == StoreErrorKind::Schema {
        cause.message.push_str(
            "; if the table exists, this connection has another `search_path` or database: look for code that changes \
             it, and name outbox's schema with `SeaOrm::builder(..).schema(..)`. If a table of outbox is missing or \
             outdated, call `bus.migrate()`",
        );
    }
    if cause.typed_code.is_mix_up_of_statements() {
        cause.message.extend([": probably ", POOLER_ADVICE]);
    }
    StoreError::new(kind, operation, cause).with_original(error.clone())
}

/// Returns a store error with outbox's own `message`, for a failure that the database has not reported.
pub(crate) fn refused(
    kind: StoreErrorKind,
    operation: &'static str,
    message: impl Into<String>,
) -> StoreError {
    let mut cause = DatabaseError::text(message);
    cause.kind = Some(kind);
    StoreError::new(kind, operation, cause)
}

/// Returns the database's error behind `error`.
pub(crate) fn cause(error: &StoreError) -> Option<&DatabaseError> {
    error.source().and_then(|cause| cause.downcast_ref())
}

/// Returns the kind of the first database error among `error` and its sources.
///
/// A pool that had no free connection in time counts as busy, and not as unavailable. Consumers call this function for
/// a handler's error when they already know that the database answers, so the time-out is no outage.
///
/// Some wrappers hide the error that they wrap, because their `source()` skips it and returns its source: `Box<E>`,
/// `Arc<E>`, thiserror's `transparent`, and `anyhow::Error` without context. So this function also recognises the types
/// that SeaORM's and sqlx's errors have as their sources.
pub(crate) fn classify(error: &(dyn Error + 'static)) -> Option<StoreErrorKind> {
    // A handler's statement that is too slow would be so again, unlike one that has met a conflict.
    let is_of_handler = !chain(error).any(<dyn Error>::is::<StoreError>);
    if is_of_handler && find_code(error).is_some_and(|code| code.is_time_out()) {
        return Some(StoreErrorKind::Other);
    }
    chain(error).find_map(own_kind)
}

/// Returns the database's code in `error` or in one of its sources.
pub(crate) fn find_code(error: &(dyn Error + 'static)) -> Option<Code> {
    chain(error).find_map(|error| match error.downcast_ref::<DatabaseError>() {
        Some(error) => Some(error.typed_code.clone()),
        None => server_error(error).map(Code::of),
    })
}

/// Returns whether a statement was refused because the database's encoding lacks a character.
pub(crate) fn is_untranslatable(error: &StoreError) -> bool {
    find_code(error).is_some_and(|code| code.is_untranslatable())
}

/// Iterates over `error` and its sources.
fn chain<'e>(error: &'e (dyn Error + 'static)) -> impl Iterator<Item = &'e (dyn Error + 'static)> {
    std::iter::successors(Some(error), |error: &&'e (dyn Error + 'static)| {
        let error = *error;
        error.source().or_else(|| inside_transaction_error(error))
    })
}

/// Returns the kind of `error` itself, without its sources. `None` if `error` is not a database error.
fn own_kind(error: &(dyn Error + 'static)) -> Option<StoreErrorKind> {
    if is_exhausted(error) {
        return Some(StoreErrorKind::Busy);
    }
    if let Some(error) = error.downcast_ref::<StoreError>() {
        let busy = cause(error).is_some_and(|cause| cause.kind == Some(StoreErrorKind::Busy));
        return Some(if busy {
            StoreErrorKind::Busy
        } else {
            error.kind()
        });
    }
    if let Some(error) = error.downcast_ref::<DatabaseError>() {
        return error.kind;
    }
    if let Some(error) = error.downcast_ref::<DbErr>() {
        return kind(error);
    }
    if let Some(error) = error.downcast_ref::<RuntimeErr>() {
        return runtime_kind(error);
    }
    if let Some(error) = error.downcast_ref::<sqlx::Error>() {
        // `?` can have converted a store error, whose kind then counts.
        let is_converted = chain(error).any(<dyn Error>::is::<StoreError>);
        return (!is_converted).then(|| sqlx_kind(error));
    }
    server_error(error).map(|error| Code::of(error).kind())
}

/// Returns the error that the database server has sent, if `error` itself contains one.
fn server_error<'e>(
    error: &'e (dyn Error + 'static),
) -> Option<&'e dyn sqlx::error::DatabaseError> {
    if let Some(error) = error.downcast_ref::<DbErr>() {
        return database_error(error);
    }
    if let Some(RuntimeErr::SqlxError(error)) = error.downcast_ref() {
        return error.as_database_error();
    }
    if let Some(error) = error.downcast_ref::<sqlx::Error>() {
        return error.as_database_error();
    }
    // A wrapper can hide `sqlx::Error::Database`, and expose only this source of it.
    let hidden = error.downcast_ref::<Box<dyn sqlx::error::DatabaseError>>();
    hidden.map(|error| error.as_ref())
}

/// Returns whether a pool had no free connection in time.
///
/// Such an error has no code, and sqlx's `PoolTimedOut` has no source. So if a wrapper hides the error's type, only the
/// error's text identifies it.
fn is_exhausted(error: &(dyn Error + 'static)) -> bool {
    const SEAORM: DbErr = DbErr::ConnectionAcquire(ConnAcquireErr::Timeout);
    if let Some(DbErr::ConnectionAcquire(error)) = error.downcast_ref() {
        return *error == ConnAcquireErr::Timeout;
    }
    if let Some(error) = error.downcast_ref::<ConnAcquireErr>() {
        return *error == ConnAcquireErr::Timeout;
    }
    if error.source().is_some() {
        return false;
    }
    let text = error.to_string();
    text == SEAORM.to_string() || text == sqlx::Error::PoolTimedOut.to_string()
}

/// Returns the error inside SeaORM's `TransactionError`, which has no `source`. A downcast needs the exact type, so
/// only the three usual error types are recognised.
fn inside_transaction_error<'e>(
    error: &'e (dyn Error + 'static),
) -> Option<&'e (dyn Error + 'static)> {
    if let Some(error) = error.downcast_ref::<TransactionError<DbErr>>() {
        return Some(match error {
            TransactionError::Connection(error) | TransactionError::Transaction(error) => error,
        });
    }
    if let Some(error) = error.downcast_ref::<TransactionError<HandlerError>>() {
        return Some(match error {
            TransactionError::Connection(error) => error,
            TransactionError::Transaction(error) => error.source(),
        });
    }
    let error = error.downcast_ref::<TransactionError<BoxError>>()?;
    Some(match error {
        TransactionError::Connection(error) => error,
        TransactionError::Transaction(error) => error.as_ref() as _,
    })
}

/// Returns the kind of an error of SeaORM. `None` if the error does not come from the database.
pub(crate) fn kind(error: &DbErr) -> Option<StoreErrorKind> {
    match error {
        DbErr::ConnectionAcquire(_) | DbErr::Conn(RuntimeErr::Internal(_)) => {
            Some(StoreErrorKind::Unavailable)
        }
        DbErr::Conn(error) | DbErr::Exec(error) | DbErr::Query(error) => runtime_kind(error),
        _ => None,
    }
}

fn runtime_kind(error: &RuntimeErr) -> Option<StoreErrorKind> {
    match error {
        RuntimeErr::SqlxError(error) => Some(sqlx_kind(error)),
        RuntimeErr::Internal(_) => Some(StoreErrorKind::Other),
    }
}

fn sqlx_kind(error: &sqlx::Error) -> StoreErrorKind {
    match error {
        sqlx::Error::Database(error) => Code::of(error.as_ref()).kind(),
        sqlx::Error::Io(_)
        | sqlx::Error::Tls(_)
        | sqlx::Error::Protocol(_)
        | sqlx::Error::PoolTimedOut
        | sqlx::Error::PoolClosed
        | sqlx::Error::WorkerCrashed => StoreErrorKind::Unavailable,
        _ => StoreErrorKind::Other,
    }
}

/// Returns whether a unique key refused the row.
pub(crate) fn is_duplicate(error: &DbErr) -> bool {
    database_error(error).is_some_and(|error| error.is_unique_violation())
}

/// Returns whether the server has sent the error, so that the statement certainly failed.
pub(crate) fn was_answered(error: &DbErr) -> bool {
    database_error(error).is_some()
}

/// Returns whether the server has sent the error, with `text` in its message.
pub(crate) fn has_message(error: &DbErr, text: &str) -> bool {
    database_error(error).is_some_and(|error| error.message().contains(text))
}

/// Returns whether the driver has read another answer than it expected.
pub(crate) fn is_out_of_step(error: &DbErr) -> bool {
    matches!(driver_error(error), Some(sqlx::Error::Protocol(_)))
}

/// Returns whether the server has refused a query, and the connection still works.
pub(crate) fn is_refusal(error: &DbErr) -> bool {
    matches!(error, DbErr::Query(_)) && kind(error) != Some(StoreErrorKind::Unavailable)
}

/// Returns the error for an `operation` that has exceeded the statement time-out.
pub(crate) fn overdue(operation: &'static str) -> StoreError {
    refused(
        StoreErrorKind::Unavailable,
        operation,
        "no answer within the statement time-out",
    )
}

/// Returns the database's own code of `error`.
pub(crate) fn code(error: &DbErr) -> Option<Code> {
    database_error(error).map(Code::of)
}

fn database_error(error: &DbErr) -> Option<&dyn sqlx::error::DatabaseError> {
    driver_error(error)?.as_database_error()
}

fn driver_error(error: &DbErr) -> Option<&sqlx::Error> {
    match error {
        DbErr::Conn(RuntimeErr::SqlxError(error))
        | DbErr::Exec(RuntimeErr::SqlxError(error))
        | DbErr::Query(RuntimeErr::SqlxError(error)) => Some(error),
        _ => None,
    }
}

pub(crate) use crate::db::code::Code;

/// Returns whether the database's user lacks a privilege.
pub(crate) fn is_denied(error: &StoreError) -> bool {
    matches!(
        cause(error).and_then(DatabaseError::code),
        Some("42501" | "1142" | "1143")
    )
}
