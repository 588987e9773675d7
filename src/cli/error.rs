//! Defines the error of a command, with a code for scripts and a message for people.

use std::io;

use outbox_core::{
    broker::BrokerError,
    error::{StoreError, StoreErrorKind},
};
use outbox_seaorm::admin::AdminError;
use serde::Serialize;

use crate::causes::with_causes;

#[derive(Debug, Serialize)]
pub(crate) struct CommandError {
    /// The kind of the error, for scripts. The codes `database`, `schema`, `broker` and `unknown` are the same as those
    /// of the problems that `outbox check` reports.
    pub(crate) code: &'static str,
    #[serde(rename = "error")]
    pub(crate) message: String,
    /// The command line that the operator should run next.
    pub(crate) command: Option<String>,
}

impl CommandError {
    pub(crate) fn new(code: &'static str, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
            command: None,
        }
    }

    /// Creates the error for a flag or an environment variable that is missing or wrong.
    #[cfg(feature = "cli")]
    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new("usage", message)
    }

    /// Creates the error for a file or a standard input that cannot be used.
    pub(crate) fn input(message: impl Into<String>) -> Self {
        Self::new("input", message)
    }

    pub(crate) fn not_found(message: impl Into<String>) -> Self {
        Self::new("not-found", message)
    }

    pub(crate) fn suggest(mut self, command: String) -> Self {
        self.command = Some(command);
        self
    }
}

impl From<StoreError> for CommandError {
    fn from(error: StoreError) -> Self {
        let code = match error.kind() {
            StoreErrorKind::Schema => "schema",
            _ => "database",
        };
        Self::new(code, with_causes(&error))
    }
}

impl From<BrokerError> for CommandError {
    fn from(error: BrokerError) -> Self {
        Self::new("broker", with_causes(&error))
    }
}

impl From<AdminError> for CommandError {
    fn from(error: AdminError) -> Self {
        match error {
            AdminError::Store(error) => error.into(),
            AdminError::Broker(error) => error.into(),
            AdminError::WrongBroker { .. } => Self::new("unknown", error.to_string()),
            AdminError::UnknownName { .. } => Self::not_found(error.to_string()),
            _ => Self::new("refused", with_causes(&error)),
        }
    }
}

impl From<io::Error> for CommandError {
    fn from(error: io::Error) -> Self {
        Self::new("io", error.to_string())
    }
}
