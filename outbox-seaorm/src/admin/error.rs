//! Defines the errors of the administration API.

use outbox_core::{
    broker::{BrokerError, BrokerInfo},
    error::StoreError,
};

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
    /// The service's runtimes use another broker than the [`Admin`](super::Admin).
    #[error(
        "service `{service}` uses {}, and this tool has {}: give it the service's broker, with the same settings",
        with_dead_letters(used),
        with_dead_letters(given)
    )]
    WrongBroker {
        /// The service's name.
        service: String,
        /// The broker of the service's runtimes.
        used: Box<BrokerInfo>,
        /// The broker of the `Admin`.
        given: Box<BrokerInfo>,
    },
    /// The service has no consumer, target, subject or cause of dead letters with this name.
    #[error("there is no {kind} `{name}`{}", hint(suggestion.as_deref(), known))]
    UnknownName {
        /// The kind of the name: `consumer`, `target`, `subject` or `cause`.
        kind: &'static str,
        /// The name that was given.
        name: String,
        /// A similar name that exists.
        suggestion: Option<String>,
        /// All names that exist.
        known: Vec<String>,
    },
    /// The request cannot be carried out. The text says why.
    #[error("{0}")]
    Refused(String),
}

fn with_dead_letters(broker: &BrokerInfo) -> String {
    match broker.settings.get("dead_letter_stream") {
        Some(stream) => format!("{broker} (dead letters in `{stream}`)"),
        None => broker.to_string(),
    }
}

/// Returns the end of the message for an unknown name: a suggestion, or the names that exist.
fn hint(suggestion: Option<&str>, known: &[String]) -> String {
    match (suggestion, known) {
        (Some(name), _) => format!(": did you mean `{name}`?"),
        (None, []) => ": the service has none".to_owned(),
        (None, known) => format!(": the service has `{}`", known.join("`, `")),
    }
}
