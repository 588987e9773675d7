//! Finds the saga that a message concerns, by its headers.

use super::{
    headers, percent,
    request::{IN_REPLY_TO, REPLY_TO, ReturnAddress},
    route::Routes,
    saga_address::SagaAddress,
    wire,
    wire_message::WireMessage,
};

/// The attribute of a deadline that has the address of its saga.
pub const DEADLINE_OF: &str = "sagadeadline";

impl SagaAddress {
    /// Returns the saga that a deadline, or the outcome of a step, is sent to.
    #[must_use]
    pub fn of_recipient(message: &WireMessage) -> Option<Self> {
        match attribute(message, DEADLINE_OF) {
            Some(owner) => Self::parse(&owner),
            None => Self::parse(&ReturnAddress::parse(&attribute(message, IN_REPLY_TO)?)?.asker),
        }
    }

    /// Returns the saga for which a consumer has taken the message of a dead letter.
    #[must_use]
    pub fn of_letter(message: &WireMessage) -> Option<Self> {
        let text = wire::header(message, wire::SAGA)?;
        Self::parse(&percent::decode_or_keep(text))
    }

    /// Returns the saga that has sent the request with this column `headers`.
    #[must_use]
    pub fn of_asker(row_headers: &str) -> Option<Self> {
        let asker = headers::find_line(row_headers, &format!("ce-{REPLY_TO}"))?;
        Self::parse(&percent::decode_or_keep(asker))
    }

    /// Returns the saga that may wait for a message: the message is its step, or is on its way to the saga.
    #[must_use]
    pub fn concerned_by(message: &WireMessage) -> Option<Self> {
        let asker = || Self::parse(&attribute(message, REPLY_TO)?);
        Self::of_letter(message)
            .or_else(|| Self::of_recipient(message))
            .or_else(asker)
    }
}

/// Returns the id of the request that an outcome belongs to.
#[must_use]
pub fn answered_request(outcome: &WireMessage) -> Option<uuid::Uuid> {
    ReturnAddress::parse(&attribute(outcome, IN_REPLY_TO)?)?.request_id()
}

fn attribute(message: &WireMessage, name: &str) -> Option<String> {
    wire::header(message, &format!("ce-{name}")).map(percent::decode_or_keep)
}

/// What a consumer's queue knows about the handlers that take a saga. The default value has no such handler.
#[derive(Debug, Clone, Default)]
pub struct SagaRouting {
    pub(crate) service: String,
    pub(crate) handlers: Routes<Option<SagaHandler>>,
}

/// What a queue knows about one handler with a saga.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct SagaHandler {
    /// The saga's name.
    pub saga: &'static str,
    /// Whether the handler can start the saga.
    pub can_start: bool,
}

impl SagaRouting {
    /// Returns whether no handler takes a saga.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.handlers.values().all(Option::is_none)
    }

    /// Returns the saga that a deadline or an outcome is sent to, if the consumer has a handler of that saga.
    #[must_use]
    pub fn recipient(&self, message: &WireMessage) -> Option<SagaAddress> {
        let mut routes = self.handlers.values().flatten().peekable();
        routes.peek()?;
        let address = SagaAddress::of_recipient(message)?;
        let is_own = address.service == self.service;
        (is_own && routes.any(|route| route.saga == address.name)).then_some(address)
    }

    /// Returns the handler of a message that finds its saga by a key.
    #[must_use]
    pub fn handler(&self, message: &WireMessage) -> Option<SagaHandler> {
        if self.is_empty() || self.recipient(message).is_some() {
            return None;
        }
        *self
            .handlers
            .find(&wire::event_type(message), &message.subject)?
    }
}
