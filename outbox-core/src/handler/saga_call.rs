//! This module gives the argument that locks a saga what it needs from the call of its handler.

use std::{collections::BTreeMap, sync::Arc};

use uuid::Uuid;

use super::{
    HandlerCall, HandlerError,
    info::{EventRole, ObservedReplies, ReplyRole},
};
use crate::{
    broker::DeadReason,
    bus::SagaScope,
    message::{
        dead::DeadMessage, foreign, request::ReturnAddress, saga_address::SagaAddress,
        subject::matches, taken_request::TakenRequest,
    },
};

/// The call of a handler, as the argument with its saga sees it.
#[derive(Debug, Clone, Copy)]
pub struct SagaCall<'a>(pub HandlerCall<'a>);

impl SagaCall<'_> {
    /// Returns the key by which the message finds its saga: the result of the option `saga_key`, or else the ordering
    /// key.
    ///
    /// # Errors
    ///
    /// The function has failed. The error rejects the message.
    pub fn key(self) -> Result<Option<String>, HandlerError> {
        let message = self.0.envelope();
        match self.0.handler.saga_key_function() {
            Some(function) => foreign::call(function, message)
                .map_err(|why| HandlerError::reject(format!("the function `saga_key` {why}"))),
            None => Ok(message.key.clone()),
        }
    }

    /// Returns the value that is equal for all copies of the message, in each consumer.
    #[must_use]
    pub fn fingerprint(self) -> Uuid {
        self.0.messages[0].key.fingerprint()
    }

    /// Returns the reason of the message's dead letter, if the message is a replay.
    #[must_use]
    pub fn replayed_after(self) -> Option<DeadReason> {
        self.0.messages[0].replayed_after
    }

    /// Returns the outcomes that the handler wants to get.
    #[must_use]
    pub const fn observed_replies(self) -> ObservedReplies {
        self.0.handler.observed_replies
    }

    /// Returns what the handler's event has to do with requests.
    #[must_use]
    pub const fn event_role(self) -> EventRole {
        self.0.handler.event_role
    }

    /// Returns the message's tenant, and the fields of the event that are in its subject, each by its name.
    #[must_use]
    pub fn fields(self) -> BTreeMap<String, String> {
        let mut fields = self.subject_fields();
        fields.extend(self.tenant_field());
        fields
    }

    /// Returns the bus's name for the tenant, and the message's tenant.
    #[must_use]
    pub fn tenant_field(self) -> Option<(String, String)> {
        let name = self.0.context.sink().encoder().tenant_name();
        Some((name.to_string(), self.0.envelope().tenant()?.to_owned()))
    }

    fn subject_fields(self) -> BTreeMap<String, String> {
        let template = self.0.handler.subject_template.unwrap_or_default();
        let subject = &self.0.envelope().subject;
        let field_name = |token: &'static str| token.strip_circumfix('{', '}');
        let filter = template
            .split('.')
            .map(|token| field_name(token).map_or(token, |_| "*"));
        // A broker can store the message under another subject, in which the positions mean something else.
        if !matches(&Vec::from_iter(filter).join("."), subject) {
            return BTreeMap::new();
        }
        let tokens = template.split('.').zip(subject.split('.'));
        tokens
            .filter_map(|(token, value)| Some((field_name(token)?.to_owned(), value.to_owned())))
            .collect()
    }

    /// Makes the requests that the handler publishes from now on the steps of the saga at `address`.
    #[must_use]
    pub fn enter(self, address: SagaAddress) -> Arc<SagaScope> {
        let scope = Arc::new(SagaScope::new(address, Arc::clone(self.0.saga_events)));
        self.0.context.set_saga(Some(Arc::clone(&scope)));
        scope
    }

    /// Undoes [`enter`](Self::enter).
    pub fn leave(self) {
        self.0.context.set_saga(None);
    }

    /// Returns the handler's request, if the handler takes `ReplyTo`.
    #[must_use]
    pub fn taken_request(self) -> Option<TakenRequest> {
        let Self(call) = self;
        let answers_later = matches!(call.handler.reply_role, Some(ReplyRole::AnswersLater));
        let event = call.handler.announced_event.filter(|_| answers_later)?;
        let request = call.envelope();
        let service = call.context.service();
        let address = ReturnAddress::of_request(request);
        let needs_row = call.handler.saga().is_some() && !address.asker.is_empty();
        Some(TakenRequest {
            address,
            correlation_id: request.correlation_id.clone(),
            tenant: request.tenant().map(str::to_owned),
            failure: DeadMessage::of(request, service, call.context.consumer()),
            announcement: event.names(&request.subject),
            row: needs_row.then(|| Uuid::new_v5(&self.fingerprint(), service.as_bytes())),
        })
    }
}
