//! This module defines the errors of decoding, publishing and storage.

use std::{any::Any, error::Error, fmt};

/// Any error, boxed.
pub type BoxError = Box<dyn Error + Send + Sync + 'static>;

/// Returns the first error of type `E` among `error` and its causes.
pub(crate) fn find<'e, E: Error + 'static>(error: &'e (dyn Error + 'static)) -> Option<&'e E> {
    let mut current = Some(error);
    while let Some(error) = current {
        if let Some(found) = error.downcast_ref::<E>() {
            return Some(found);
        }
        current = error.source();
    }
    None
}

/// A payload could not be read as the event that its headers name.
///
/// The message never contains the payload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DecodeError {
    kind: DecodeErrorKind,
    message: String,
}

/// Why a payload could not be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum DecodeErrorKind {
    /// The bytes are not a payload of this event and version.
    Payload,
    /// The message has another content type than the event's codec.
    ContentType,
    /// The event's version is older than any version that this program can read.
    UnknownVersion,
    /// The event's version is newer than any version that this program can read.
    NewerVersion,
    /// The headers lack what an event needs, or contradict each other.
    Headers,
}

/// Returns whether another crate of the build has enabled the feature `arbitrary_precision` of `serde_json`. The
/// function tests that by parsing `0.10`, which keeps its trailing zero only with the feature.
///
/// With the feature, serde buffers each number as a map. Numbers inside `flatten`, `tag` or `untagged` then fail to
/// decode.
pub(crate) fn numbers_are_buffered_as_maps() -> bool {
    serde_json::from_str::<serde_json::Number>("0.10")
        .is_ok_and(|number| number.to_string() == "0.10")
}

/// Returns the part of serde's message that describes the Rust type. Drops the other parts, because they can quote the
/// payload.
///
/// The recognised messages are those of the provided methods of [`serde::de::Error`].
fn mismatch(error: &serde_json::Error) -> Option<String> {
    const WITH_NAME: [&str; 3] = [
        "missing field `",
        "duplicate field `",
        "data did not match any variant of ",
    ];
    const WITH_VALUE: [&str; 5] = [
        "invalid type: ",
        "invalid value: ",
        "invalid length ",
        "unknown variant `",
        "unknown field `",
    ];
    let text = error.to_string();
    let position = format!(" at line {} column {}", error.line(), error.column());
    let text = text.strip_suffix(&position).unwrap_or(&text);
    if WITH_NAME.iter().any(|kind| text.starts_with(kind)) {
        return Some(text.to_owned());
    }
    let kind = WITH_VALUE.iter().find(|kind| text.starts_with(*kind))?;
    let kind = kind.trim_end_matches([':', ' ', '`']);
    // The quoted value of the payload can contain ", expected", too. Only the text after the last occurrence is
    // certainly serde's. For a type without variants or fields, serde writes no ", expected", so each occurrence is
    // from the payload.
    let expects_nothing =
        text.ends_with("there are no variants") || text.ends_with("there are no fields");
    Some(match text.rsplit_once(", expected ") {
        Some((_, expected)) if !expects_nothing => format!("{kind}, expected {expected}"),
        _ => kind.to_owned(),
    })
}

impl DecodeError {
    /// Creates the error for a payload that does not decode. The text has the position and what the type expects, but
    /// no value of the payload.
    ///
    /// The text of a custom error is dropped, unless it begins as one of serde's own messages.
    #[must_use]
    pub fn payload(event: &str, version: u16, error: &serde_json::Error) -> Self {
        Self::json(&format!("event `{event}` version {version}"), error)
    }

    /// Creates the error for JSON that does not decode, without any value of the payload. `what` follows "the payload
    /// of" in the error's text, and names the event or the message.
    pub(crate) fn json(what: &str, error: &serde_json::Error) -> Self {
        Self {
            kind: DecodeErrorKind::Payload,
            message: format!("the payload of {what} is {}", Self::describe_json(error)),
        }
    }

    /// Describes JSON that does not decode, without any of its values. The text can follow "the payload is".
    #[doc(hidden)]
    #[must_use]
    pub fn describe_json(error: &serde_json::Error) -> String {
        let category = match error.classify() {
            serde_json::error::Category::Io => "unreadable bytes",
            serde_json::error::Category::Syntax => "not well-formed JSON",
            serde_json::error::Category::Data if numbers_are_buffered_as_maps() => {
                "JSON of another shape, or has numbers below `flatten`, `tag` or `untagged`, which this build cannot \
                 read, as one of its crates switches on the feature `arbitrary_precision` of `serde_json`"
            }
            serde_json::error::Category::Data => "JSON of another shape",
            serde_json::error::Category::Eof => "JSON that ends too early",
        };
        let mismatch = match mismatch(error) {
            Some(text) if error.is_data() => format!(": {text}"),
            _ => String::new(),
        };
        format!(
            "{category}{mismatch} (line {}, column {})",
            error.line(),
            error.column()
        )
    }

    /// Creates the error for a payload that a codec other than JSON has refused.
    pub(crate) fn unreadable(event: &str, version: u16, reason: &str) -> Self {
        Self {
            kind: DecodeErrorKind::Payload,
            message: format!(
                "the payload of event `{event}` version {version} cannot be read: {reason}"
            ),
        }
    }

    pub(crate) fn content_type(event: &str, version: u16, found: &str, expected: &str) -> Self {
        Self {
            kind: DecodeErrorKind::ContentType,
            message: format!(
                "the message has the content type `{found}`, but this build reads event `{event}` version {version} as \
                 `{expected}`; use the same codec in the publisher, or give each format its own version and add `upcast_from`"
            ),
        }
    }

    /// Creates the error for a version that is older than any known version.
    #[must_use]
    pub fn unknown_version(event: &str, version: u16, known: u16) -> Self {
        Self {
            kind: DecodeErrorKind::UnknownVersion,
            message: format!(
                "version {version} of event `{event}` is unknown to this build, which knows version {known}; \
                 add `upcast_from` to the event's attribute"
            ),
        }
    }

    /// Creates the error for a version that is newer than the known version.
    #[must_use]
    pub fn newer_version(event: &str, version: u16, known: u16) -> Self {
        Self {
            kind: DecodeErrorKind::NewerVersion,
            message: format!(
                "version {version} of event `{event}` is newer than version {known} that this build knows; deploy \
                 the consumer's newer release"
            ),
        }
    }

    pub(crate) fn headers(message: impl Into<String>) -> Self {
        Self {
            kind: DecodeErrorKind::Headers,
            message: message.into(),
        }
    }

    /// Returns the reason why the payload could not be read.
    #[must_use]
    pub const fn kind(&self) -> DecodeErrorKind {
        self.kind
    }

    /// Returns whether the payload has a newer version than this program can read.
    #[must_use]
    pub const fn is_newer_version(&self) -> bool {
        matches!(self.kind, DecodeErrorKind::NewerVersion)
    }
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl Error for DecodeError {}

/// An error of the database, or of the connection to it.
///
/// Its text names the operation. Its [`source`](Error::source) is the cause. `?` converts it to `DbErr` or `sqlx::Error`.
#[derive(Debug)]
pub struct StoreError {
    kind: StoreErrorKind,
    operation: &'static str,
    source: BoxError,
    /// The error of the database library. Its text can quote the application's data, so `Display` and `Error::source`
    /// do not expose it.
    original: Option<Box<dyn Any + Send + Sync>>,
}

/// The kind of a database error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum StoreErrorKind {
    /// The database cannot be reached, refuses connections, or the pool gave none in time.
    Unavailable,
    /// A deadlock, serialisation failure or lock time-out. The same statement may succeed soon.
    Busy,
    /// The transaction had already ended before the commit. Nothing was committed.
    TransactionLost,
    /// The operation needs a transaction, and the connection has none. Earlier statements on that connection have committed.
    NoTransaction,
    /// The connection was lost during COMMIT. The transaction may or may not be committed.
    CommitUnknown,
    /// The tables are missing, or of another version than this release of outbox needs.
    Schema,
    /// A setting of the store or of the database server is wrong. The error's `source()` names the setting.
    Configuration,
    /// The relay has lost its lease, so the statement changed nothing.
    Fenced,
    /// The database has crashed or failed over since an ordered message got its turn. Only a new delivery can succeed.
    ServerChanged,
    /// The error has none of the other kinds.
    Other,
}

impl StoreError {
    /// Creates an error of `operation`, for example `"read the outbox"`.
    pub fn new(kind: StoreErrorKind, operation: &'static str, source: impl Into<BoxError>) -> Self {
        Self {
            kind,
            operation,
            source: source.into(),
            original: None,
        }
    }

    /// Keeps the error of the database library, for the conversion back into that library's type.
    #[must_use]
    pub fn with_original(mut self, original: impl Any + Send + Sync) -> Self {
        self.original = Some(Box::new(original));
        self
    }

    /// Returns the error that [`with_original`](Self::with_original) has kept, if its type is `T`. That error can quote
    /// data.
    #[must_use]
    pub fn original<T: Any>(&self) -> Option<&T> {
        self.original.as_ref()?.downcast_ref()
    }

    #[cfg(feature = "sea-orm")]
    pub(crate) fn take_original<T: Any>(&mut self) -> Option<T> {
        Some(*self.original.take()?.downcast().ok()?)
    }

    /// Returns the kind of the error.
    #[must_use]
    pub const fn kind(&self) -> StoreErrorKind {
        self.kind
    }

    /// Returns the operation that failed.
    #[must_use]
    pub const fn operation(&self) -> &'static str {
        self.operation
    }
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.kind {
            StoreErrorKind::Unavailable => "no connection to the database, or no answer",
            StoreErrorKind::Busy => "the database is busy or found a deadlock",
            StoreErrorKind::TransactionLost => {
                "the transaction had already ended, and cannot commit"
            }
            StoreErrorKind::NoTransaction => "no transaction is open",
            StoreErrorKind::CommitUnknown => {
                "the connection was lost during COMMIT, so its outcome is unknown"
            }
            StoreErrorKind::Schema => "a table was not found, or has another version",
            StoreErrorKind::Configuration => "the configuration is wrong",
            StoreErrorKind::Fenced => "the relay's lease was lost to another process",
            StoreErrorKind::ServerChanged => "the database has crashed or failed over",
            StoreErrorKind::Other => "the database reported an error",
        };
        write!(f, "could not {}: {what}", self.operation)
    }
}

impl Error for StoreError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(self.source.as_ref())
    }
}

/// An event could not be published. Nothing was written.
///
/// `?` converts it to `DbErr` or `sqlx::Error`.
#[derive(Debug)]
pub struct PublishError {
    kind: PublishErrorKind,
    message: String,
    pub(crate) source: Option<StoreError>,
    /// The error of the function from `BusBuilder::before_publish`.
    refusal: Option<BoxError>,
}

/// Why an event could not be published.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum PublishErrorKind {
    /// The payload cannot be serialised, or a consumer could not read it.
    Payload,
    /// A header's name or value is not allowed.
    Header,
    /// The subject is not allowed.
    Subject,
    /// The ordering key is not allowed.
    Key,
    /// The name of the timer is not allowed.
    Name,
    /// The event names another tenant than the caller works for.
    Tenant,
    /// An option does not fit this way of publishing, such as one id for several events.
    Options,
    /// Another request of the service has the request's id.
    ReusedId,
    /// The function from [`BusBuilder::before_publish`](../struct.BusBuilder.html#method.before_publish) has refused the event.
    Refused,
    /// The message is larger than the configured limit.
    TooLarge,
    /// The INSERT failed.
    Store,
}

impl PublishError {
    pub(crate) fn new(kind: PublishErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            source: None,
            refusal: None,
        }
    }

    pub(crate) fn refused(event_type: &str, refusal: BoxError) -> Self {
        let message =
            format!("the bus's `before_publish` has refused event `{event_type}`: {refusal}");
        Self {
            refusal: Some(refusal),
            ..Self::new(PublishErrorKind::Refused, message)
        }
    }

    /// Creates the error for a statement that has failed while an event of this type was written.
    #[doc(hidden)]
    #[must_use]
    pub fn store(event_type: &str, source: StoreError) -> Self {
        Self {
            kind: PublishErrorKind::Store,
            message: format!("could not write event `{event_type}` to the outbox"),
            source: Some(source),
            refusal: None,
        }
    }

    /// Returns the reason why the event could not be published.
    #[must_use]
    pub const fn kind(&self) -> PublishErrorKind {
        self.kind
    }
}

impl fmt::Display for PublishError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl Error for PublishError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match &self.refusal {
            Some(refusal) => Some(refusal.as_ref()),
            None => self.source.as_ref().map(|source| source as _),
        }
    }
}

/// Checks a table of rules. Each row has a condition and its error text. The first condition that is false gives the
/// error.
pub(crate) fn check_settings<const N: usize>(
    rules: [(bool, &'static str); N],
) -> Result<(), &'static str> {
    for (holds, text) in rules {
        if !holds {
            return Err(text);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[test]
    fn a_decode_error_names_what_the_type_expects_and_no_value() {
        #[derive(Debug, Deserialize)]
        #[serde(deny_unknown_fields)]
        #[expect(dead_code, reason = "only decoded")]
        enum Event {
            Card { number: u8 },
            Cash {},
            Host(std::net::Ipv4Addr),
        }
        for (payload, expected) in [
            (r#"{"Card":{}}"#, "shape: missing field `number` (line 1"),
            (
                r#"{"Card":{"number":"secret"}}"#,
                "invalid type, expected u8",
            ),
            (r#"{"Card":{"number":777}}"#, "invalid value, expected u8"),
            (
                r#"{"Card":{"secret":1}}"#,
                "unknown field, expected `number`",
            ),
            (
                r#"{"Cash":{"`, expected secret":1}}"#,
                "unknown field (line 1",
            ),
            (
                r#""`, expected secret""#,
                "unknown variant, expected one of `Card`",
            ),
            (r#"{"Host":"secret"}"#, "shape (line 1"),
        ] {
            let error = serde_json::from_str::<Event>(payload).unwrap_err();
            let text = DecodeError::payload("paid", 1, &error).to_string();
            assert!(text.contains(expected), "{text}");
            assert!(!text.contains("secret") && !text.contains("777"), "{text}");
        }
    }
}
