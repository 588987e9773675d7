//! Describes the failures of requests to the JetStream API, and sorts them into the kinds of `BrokerError`.

use std::fmt;

use outbox_core::broker::{BrokerError, BrokerErrorKind};
use serde::Deserialize;

use crate::connection::NatsRequestError;

/// The values of JetStream's `err_code` that this crate handles specially.
pub(crate) mod code {
    pub(crate) const NO_PEERS: u32 = 10005;
    pub(crate) const CONSUMER_NOT_FOUND: u32 = 10014;
    pub(crate) const CONSUMER_NAME_EXISTS: u32 = 10013;
    pub(crate) const CONSUMER_EXISTS: u32 = 10148;
    pub(crate) const MAX_CONSUMERS: u32 = 10026;
    pub(crate) const NO_MESSAGE: u32 = 10037;
    pub(crate) const NOT_ENABLED_FOR_ACCOUNT: u32 = 10039;
    pub(crate) const NOT_ENABLED: u32 = 10076;
    pub(crate) const STREAM_NOT_FOUND: u32 = 10059;
    pub(crate) const STREAM_NAME_IN_USE: u32 = 10058;
    pub(crate) const STREAM_OVERLAP: u32 = 10065;
    pub(crate) const STORE_FAILED: u32 = 10077;
    pub(crate) const SEQUENCE_NOT_FOUND: u32 = 10043;
    pub(crate) const DELETE_FAILED: u32 = 10057;
    pub(crate) const INVALID_CONFIG: u32 = 10052;
    pub(crate) const REPLICAS_NOT_SUPPORTED: u32 = 10074;
    /// The server is no cluster, or the cluster or the account lacks servers, storage or a tier.
    pub(crate) const NO_ROOM_FOR_REPLICAS: [u32; 7] = [
        REPLICAS_NOT_SUPPORTED,
        NO_PEERS,
        10002,
        10023,
        10028,
        10047,
        10120,
    ];
    pub(crate) const MAX_BYTES_REQUIRED: u32 = 10113;
}

/// The `error` field of a response from JetStream.
#[derive(Debug, Clone, Deserialize, PartialEq, Eq)]
pub(crate) struct Refusal {
    /// The class of the error, like an HTTP status.
    pub(crate) code: u16,
    /// The specific error. The module [`code`] names some values.
    #[serde(default)]
    pub(crate) err_code: u32,
    #[serde(default)]
    pub(crate) description: String,
}

impl Refusal {
    /// Returns whether the stream has refused a message because of its limit of messages per subject.
    pub(crate) fn is_subject_taken(&self) -> bool {
        self.err_code == code::STORE_FAILED && self.description.contains("per subject")
    }

    /// Returns whether too few servers of a cluster are up, as while the cluster starts. The code `NO_PEERS` also
    /// reports lasting causes, such as missing tags or storage, so the description decides.
    fn lacks_servers(&self) -> bool {
        let text = &self.description;
        self.err_code == code::NO_PEERS && (text.ends_with("placement") || text.contains("offline"))
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} (JetStream error {})",
            self.description, self.err_code
        )
    }
}

#[derive(Debug, Clone)]
pub(crate) enum ApiError {
    /// The request has got no response.
    Request {
        error: NatsRequestError,
        subject: String,
        /// `false` if the connected server runs without JetStream, and nothing suggests that another server has it.
        jetstream: bool,
    },
    /// JetStream has responded with an error.
    Refused(Refusal),
    /// The server of the consumer with this name does not answer.
    Offline(String),
    /// The response cannot be parsed, for the given reason.
    Unreadable(String),
}

impl ApiError {
    pub(crate) fn is(&self, code: u32) -> bool {
        matches!(self, Self::Refused(refusal) if refusal.err_code == code)
    }

    /// Returns whether the server has reported that the permission for the request is missing.
    pub(crate) fn is_denied(&self) -> bool {
        matches!(
            self,
            Self::Request {
                error: NatsRequestError::Denied(_),
                ..
            }
        )
    }

    /// Returns whether the stream or the consumer does not exist.
    pub(crate) fn is_missing(&self) -> bool {
        self.is(code::CONSUMER_NOT_FOUND) || self.is(code::STREAM_NOT_FOUND)
    }

    pub(crate) fn kind(&self) -> BrokerErrorKind {
        match self {
            Self::Request {
                error: NatsRequestError::Denied(_),
                ..
            }
            | Self::Request {
                error: NatsRequestError::NoResponders,
                jetstream: false,
                ..
            } => BrokerErrorKind::Configuration,
            Self::Request {
                error: NatsRequestError::Invalid(_),
                ..
            } => BrokerErrorKind::Refused,
            Self::Request { .. } | Self::Offline(_) => BrokerErrorKind::Unavailable,
            Self::Refused(refusal) => match refusal.err_code {
                code::NOT_ENABLED
                | code::NOT_ENABLED_FOR_ACCOUNT
                | code::INVALID_CONFIG
                | code::REPLICAS_NOT_SUPPORTED => BrokerErrorKind::Configuration,
                _ if refusal.code >= 500 || refusal.lacks_servers() => BrokerErrorKind::Unavailable,
                _ => BrokerErrorKind::Configuration,
            },
            Self::Unreadable(_) => BrokerErrorKind::Other,
        }
    }

    /// Returns the error "could not `what`", with this error as its source.
    pub(crate) fn while_doing(&self, what: impl fmt::Display) -> BrokerError {
        BrokerError::new(self.kind(), format!("could not {what}")).with_source(self.clone())
    }
}

impl std::error::Error for ApiError {}

impl fmt::Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Request { error: NatsRequestError::Denied(text), subject, .. } => {
                write!(f, "the permission to publish on `{subject}` or to read the reply is missing: {text}")
            }
            Self::Request { error: NatsRequestError::NoResponders, jetstream: false, .. } => f.write_str(
                "JetStream is not available: the server runs without it (start it with `jetstream` enabled)",
            ),
            Self::Request { error: NatsRequestError::NoResponders, subject, .. } => {
                write!(f, "no responders on `{subject}`: JetStream is not ready or cannot be reached, or it is in another account, or it needs another `.domain(..)`")
            }
            Self::Request { error: NatsRequestError::TimedOut, subject, .. } => {
                write!(f, "no answer to `{subject}` in time")
            }
            Self::Request { error: NatsRequestError::Disconnected, .. } => f.write_str("the connection to NATS is down"),
            Self::Request { error: NatsRequestError::Invalid(why), .. } => f.write_str(why),
            Self::Refused(refusal) => {
                refusal.fmt(f)?;
                if matches!(refusal.err_code, code::NOT_ENABLED | code::NOT_ENABLED_FOR_ACCOUNT) {
                    f.write_str(": JetStream is not available; enable it on the server and for this account")?;
                }
                Ok(())
            }
            Self::Offline(name) => write!(f, "the server of consumer `{name}` does not answer"),
            Self::Unreadable(why) => write!(f, "the answer of JetStream cannot be read: {why}"),
        }
    }
}
