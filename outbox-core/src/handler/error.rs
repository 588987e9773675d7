//! This module defines the errors of handlers. An error decides whether its message is retried, waits, or is rejected.

use std::{any::type_name, error::Error, fmt, time::Duration};

use crate::error::{BoxError, DecodeError, find};

/// The error of a handler. It also says whether the message is retried.
///
/// With `?`, any error becomes a `HandlerError` that retries the message, including `anyhow::Error`. To do something
/// else, use a constructor:
///
/// ```
/// use std::time::Duration;
/// # extern crate outbox_core as outbox;
/// use outbox::HandlerError;
///
/// fn parse(text: &str) -> Result<u32, HandlerError> {
///     let number: u32 = text.parse()?; // retried after the handler's backoff
///     if number == 0 {
///         return Err(HandlerError::reject("zero can never be handled")); // becomes a dead letter
///     }
///     if number > 100 {
///         return Err(HandlerError::retry_after("too many", Duration::from_secs(30)));
///     }
///     Ok(number)
/// }
/// # assert!(parse("1").is_ok());
/// ```
///
/// A handler can also return another error type, for example `anyhow::Result<()>`. To reject a message there, return a
/// [`Rejection`]. To wait for another service, return an [`Unavailable`].
///
/// `HandlerError` does not implement [`std::error::Error`]. If it did, its `From` for all error types would conflict
/// with the standard library's `From<T> for T`.
pub struct HandlerError {
    kind: HandlerErrorKind,
    source: BoxError,
}

/// The consequence of a handler's error for its message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum HandlerErrorKind {
    /// Retried after the handler's backoff. Counts as an attempt.
    Retry,
    /// Retried after this delay. Counts as an attempt.
    RetryAfter(Duration),
    /// Retried after the handler's backoff, for up to its `max_wait`. Does not count as an attempt.
    Unavailable,
    /// Retried after this delay, within the handler's `max_wait`. Does not count as an attempt.
    UnavailableFor(Duration),
    /// Becomes a dead letter at once.
    Reject,
    /// The payload cannot be decoded. Becomes a dead letter at once.
    Undecodable,
    /// The event has a newer version than this program knows, or the program cannot read the state of the event's saga.
    /// The message waits for a deploy: it is retried after each `unsupported_retry_delay` of its consumer, and becomes a
    /// dead letter after 15 tries.
    NewerVersion,
}

impl HandlerError {
    /// Retries the message after the handler's backoff.
    pub fn retry(source: impl Into<BoxError>) -> Self {
        Self {
            kind: HandlerErrorKind::Retry,
            source: source.into(),
        }
    }

    /// Retries the message after `delay`, or later while many messages of the consumer fail. This uses an attempt, unlike
    /// [`unavailable_for`](Self::unavailable_for).
    pub fn retry_after(source: impl Into<BoxError>, delay: Duration) -> Self {
        Self {
            kind: HandlerErrorKind::RetryAfter(delay),
            source: source.into(),
        }
    }

    /// Says that a service which the handler needs is unavailable. The message is retried after the handler's backoff,
    /// and uses no attempt. It becomes a dead letter after [`max_wait`](crate::HandlerOptions::max_wait), by default a
    /// day.
    pub fn unavailable(source: impl Into<BoxError>) -> Self {
        Self {
            kind: HandlerErrorKind::Unavailable,
            source: source.into(),
        }
    }

    /// Lets the message wait for at least `delay`, for example for the `Retry-After` of an HTTP response. This uses no
    /// attempt.
    ///
    /// If the delay would end after the handler's [`max_wait`](crate::HandlerOptions::max_wait), the message becomes a
    /// dead letter at once.
    pub fn unavailable_for(source: impl Into<BoxError>, delay: Duration) -> Self {
        Self {
            kind: HandlerErrorKind::UnavailableFor(delay),
            source: source.into(),
        }
    }

    /// Rejects the message: it becomes a dead letter without another attempt.
    pub fn reject(source: impl Into<BoxError>) -> Self {
        Self {
            kind: HandlerErrorKind::Reject,
            source: source.into(),
        }
    }

    /// Lets a message wait for one that should have come before it. `why` is the text of the error.
    ///
    /// This works like [`unavailable`](Self::unavailable), but the first delays are only milliseconds.
    #[doc(hidden)]
    #[must_use]
    pub fn too_early(why: String) -> Self {
        Self::unavailable(TooEarly(why))
    }

    /// Lets a message wait for a build that can read the state of its saga. `why` is the text of the error.
    #[doc(hidden)]
    #[must_use]
    pub fn unreadable_state(why: String) -> Self {
        Self {
            kind: HandlerErrorKind::NewerVersion,
            source: UnreadableState(why).into(),
        }
    }

    pub(crate) fn undecodable(error: DecodeError) -> Self {
        let kind = if error.is_newer_version() {
            HandlerErrorKind::NewerVersion
        } else {
            HandlerErrorKind::Undecodable
        };
        Self {
            kind,
            source: error.into(),
        }
    }

    // A missing transaction and missing state are mistakes in the program, which a deploy corrects. So the message is
    // retried, and not rejected.
    pub(crate) fn no_transaction() -> Self {
        Self::retry(
            "an argument needs the transaction, but none of its type is open: the consumer has no inbox, or the \
             argument's type does not show that it borrows the transaction (write its lifetime: `Orders<'_>`)",
        )
    }

    pub(crate) fn no_state<T>() -> Self {
        Self::retry(format!(
            "an argument needs a `{}`, which the runtime does not have: add `.state(..)` with one",
            type_name::<T>()
        ))
    }

    /// The consequence for the message.
    #[must_use]
    pub const fn kind(&self) -> HandlerErrorKind {
        self.kind
    }

    /// The cause.
    #[must_use]
    pub fn source(&self) -> &(dyn Error + Send + Sync + 'static) {
        self.source.as_ref()
    }

    /// Converts the error of a layer. The result has the same consequence for the message.
    pub(crate) fn into_boxed(self) -> BoxError {
        let marked = marked_kind(self.source.as_ref());
        match self.kind {
            kind if kind == marked.unwrap_or(HandlerErrorKind::Retry) => self.source,
            HandlerErrorKind::Reject | HandlerErrorKind::Undecodable => {
                Rejection(Marker(self)).into()
            }
            _ => Unavailable(Marker(self)).into(),
        }
    }

    pub(crate) fn into_source(self) -> BoxError {
        self.source
    }
}

impl<E: Into<BoxError> + 'static> From<E> for HandlerError {
    fn from(error: E) -> Self {
        let source = error.into();
        let kind = marked_kind(source.as_ref()).unwrap_or(HandlerErrorKind::Retry);
        Self { kind, source }
    }
}

/// Returns the kind that a [`Rejection`], an [`Unavailable`] or an error about versions in the chain of `error` asks for.
pub(crate) fn marked_kind(error: &(dyn Error + 'static)) -> Option<HandlerErrorKind> {
    let missing = || missing_before(error).map(|_| HandlerErrorKind::Unavailable);
    find::<Marker>(error)
        .map(|marker| marker.0.kind)
        .or_else(missing)
}

/// Returns how many things must happen before the message can be handled, if `error` says that the message is early.
pub(crate) fn missing_before(error: &(dyn Error + 'static)) -> Option<u64> {
    if let Some(missing) = find::<MissingVersions>(error) {
        return Some(missing.count());
    }
    let is_early = find::<TooEarly>(error).is_some() || find::<VersionWithoutKind>(error).is_some();
    is_early.then_some(1)
}

// This conversion lets a test use `?` on the result of a handler. A conversion into `BoxError` is impossible: the
// blanket `From` above would then overlap with the standard library's `From<T> for T`.
impl From<HandlerError> for Box<dyn Error> {
    fn from(error: HandlerError) -> Self {
        error.source
    }
}

/// If a handler returns the converted error, the message is retried, rejected or delayed as the original error asks.
impl From<HandlerError> for anyhow::Error {
    fn from(error: HandlerError) -> Self {
        match error.kind {
            HandlerErrorKind::Retry => Self::from_boxed(error.source),
            HandlerErrorKind::Reject | HandlerErrorKind::Undecodable => {
                Rejection(Marker(error)).into()
            }
            _ => Unavailable(Marker(error)).into(),
        }
    }
}

impl fmt::Debug for HandlerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HandlerError")
            .field("kind", &self.kind)
            .field("source", &self.source)
            .finish()
    }
}

impl fmt::Display for HandlerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.source.fmt(f)
    }
}

/// An error that rejects a message, for layers and for handlers that do not return [`HandlerError`].
///
/// ```
/// # mod outbox { pub use outbox_core::{self as error, self as extract, HandlerError}; }
/// use outbox::{HandlerError, error::HandlerErrorKind, extract::Rejection};
///
/// fn find_product(id: u32) -> anyhow::Result<()> {
///     if id == 0 {
///         return Err(Rejection::new("there is no such product").into());
///     }
///     Ok(())
/// }
///
/// let error = HandlerError::from(find_product(0).unwrap_err());
/// assert_eq!(error.kind(), HandlerErrorKind::Reject);
/// ```
///
/// The message is also rejected if the `Rejection` is the cause of another error.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.0)]
pub struct Rejection(#[source] Marker);

impl Rejection {
    /// Rejects the message because of `source`.
    pub fn new(source: impl Into<BoxError>) -> Self {
        Self(Marker(HandlerError::reject(source)))
    }
}

/// An error with the effect of [`HandlerError::unavailable`], for layers and for handlers that do not return
/// [`HandlerError`]. It also has this effect if it is the cause of another error.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.0)]
pub struct Unavailable(#[source] Marker);

impl Unavailable {
    /// Lets the message wait because of `source`.
    pub fn new(source: impl Into<BoxError>) -> Self {
        Self(Marker(HandlerError::unavailable(source)))
    }

    /// Lets the message wait for at least `delay`, as [`HandlerError::unavailable_for`] does.
    pub fn with_delay(source: impl Into<BoxError>, delay: Duration) -> Self {
        Self(Marker(HandlerError::unavailable_for(source, delay)))
    }
}

/// The cause of a [`Rejection`] or an [`Unavailable`], by which [`marked_kind`] recognises them. Some wrappers, such as
/// `anyhow::Error`, hide the type of the error that they wrap, but not the type of its cause.
#[derive(Debug)]
struct Marker(HandlerError);

impl fmt::Display for Marker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0.kind {
            HandlerErrorKind::Reject | HandlerErrorKind::Undecodable => "the message is rejected",
            _ => "a service is unavailable",
        })
    }
}

impl Error for Marker {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.0.source.source()
    }
}

/// The gap between a version that has arrived and the last one that was applied.
#[derive(Debug, thiserror::Error)]
#[error(
    "version {version} of an entity arrived, but version {} is late, is a dead letter, or was never delivered to this consumer",
    .applied + 1
)]
#[non_exhaustive]
pub struct MissingVersions {
    /// The version that has arrived.
    pub version: u64,
    /// The last version that was applied; 0 if none.
    pub applied: u64,
}

impl MissingVersions {
    pub(crate) const fn count(&self) -> u64 {
        self.version.saturating_sub(self.applied).saturating_sub(1)
    }
}

/// Release 0.1 has stored a version for an entity's id, and no kind of the consumer inherits such versions.
#[derive(Debug, thiserror::Error)]
#[error(
    "outbox 0.1 has stored a version for its id, without a kind. If the consumer's stored versions are those of the kind \
     `{kind}`, add `.inherit_versions(\"{kind}\")` to its `handlers![..]`. Otherwise name their kind there"
)]
#[non_exhaustive]
pub struct VersionWithoutKind {
    /// The kind of the entity that has arrived.
    pub kind: &'static str,
}

/// The cause of [`HandlerError::too_early`].
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct TooEarly(String);

/// The cause of [`HandlerError::unreadable_state`].
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct UnreadableState(String);
