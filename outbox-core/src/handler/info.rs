//! This module defines the description of a handler, with what the handler does for sagas and requests.

use crate::{
    message::{dead::AnnouncedEvent, foreign::UserFunction, route::Route},
    store::CanReadState,
    tenant,
};

/// The description of a handler. See the constants of `Handler`.
#[derive(Debug, Clone, Copy)]
pub struct HandlerInfo {
    pub(crate) name: &'static str,
    pub(crate) consumer: &'static str,
    pub(crate) moved_from: Option<&'static str>,
    pub(crate) route: Route<'static>,
    /// The filter that the consumer subscribes to for this handler.
    pub(crate) subject: &'static str,
    /// The subject of the handler's event, with the names of its fields.
    pub(crate) subject_template: Option<&'static str>,
    pub(crate) versions: fn() -> Vec<(u16, &'static str)>,
    pub(crate) id: Option<UserFunction>,
    pub(crate) key: Option<UserFunction>,
    pub(crate) takes_batches: bool,
    pub(crate) takes_transaction: bool,
    /// This is `None` if the handler's messages find a saga only by its address.
    pub(super) saga_key: Option<SagaKeySource>,
    pub(super) observed_replies: ObservedReplies,
    pub(super) arguments: &'static [ArgumentRole],
    pub(super) reply_role: Option<ReplyRole>,
    pub(super) event_role: EventRole,
    pub(crate) announced_event: Option<AnnouncedEvent>,
}

/// Where the key of a message's saga comes from.
#[derive(Debug, Clone, Copy)]
pub(super) enum SagaKeySource {
    Function(UserFunction),
    OrderingKey,
}

/// The outcomes of requests that the handler of a saga gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObservedReplies {
    /// Only those of the saga's steps.
    Own,
    /// Also those for other askers, which find the saga by their key.
    All,
}

/// What a handler does for the askers of requests.
#[derive(Debug, Clone, Copy)]
pub(super) enum ReplyRole {
    Returns,
    /// The handler takes `ReplyTo`.
    AnswersLater,
    Stores,
}

/// What the event of a handler has to do with requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventRole {
    /// The event is neither of the others. It can be a reply.
    Plain,
    /// The event names a reply.
    Request,
    /// The event is the `Dead` of a request.
    FailedRequest,
}

/// What an argument means for the consumer of its handler.
#[derive(Debug, Clone, Copy)]
pub enum ArgumentRole {
    /// The argument changes nothing for the consumer.
    Plain,
    /// The argument describes one message, so the handler cannot take a batch.
    DescribesMessage,
    /// The argument locks a saga.
    LocksSaga(SagaArgument),
    /// The argument lets the handler reply later, to a request with this type.
    ReplyTo(&'static str),
    /// The argument lets the handler insert its inbox row in its own transaction.
    RecordsMessage,
}

/// The description of an argument that locks a saga.
#[derive(Debug, Clone, Copy)]
pub struct SagaArgument {
    /// The saga's name in the database.
    pub name: &'static str,
    /// The name in the saga's `renamed_from`.
    pub renamed_from: Option<&'static str>,
    /// Returns the name of the state's Rust type.
    pub state_type: fn() -> &'static str,
    /// Returns whether a stored state fits that type.
    pub can_read: CanReadState,
    /// Whether the handler starts the saga.
    pub starts: StartsSaga,
}

/// Whether a handler starts its saga.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartsSaga {
    /// The handler's messages wait for the start.
    Never,
    /// The handler is called before and after the start.
    Sometimes,
    /// The handler is called only for a saga that has not started.
    Always,
}

impl HandlerInfo {
    /// Returns whether the handler takes `Context`.
    pub(crate) const fn describes_message(&self) -> bool {
        let mut arguments = self.arguments;
        while let [first, rest @ ..] = arguments {
            if matches!(first, ArgumentRole::DescribesMessage) {
                return true;
            }
            arguments = rest;
        }
        false
    }

    /// Returns whether the handler takes `InboxRow`.
    pub(crate) const fn has_own_transaction(&self) -> bool {
        let mut arguments = self.arguments;
        while let [first, others @ ..] = arguments {
            if matches!(first, ArgumentRole::RecordsMessage) {
                return true;
            }
            arguments = others;
        }
        false
    }

    /// Returns the index of the token that has the field `name` in the subject of the handler's event.
    pub(crate) fn tenant_token(&self, name: &str) -> Option<usize> {
        tenant::token_index(self.subject_template?, name)
    }

    /// Returns the argument that locks a saga, if the handler has one.
    pub(crate) const fn saga(&self) -> Option<SagaArgument> {
        saga_among(self.arguments)
    }

    /// Returns whether the handler's messages can have a key.
    pub(crate) const fn can_have_key(&self) -> bool {
        self.saga_key.is_some()
    }

    /// Returns the handler's option `saga_key`.
    pub(crate) const fn saga_key_function(&self) -> Option<UserFunction> {
        match self.saga_key {
            Some(SagaKeySource::Function(function)) => Some(function),
            _ => None,
        }
    }

    /// Returns whether the handler answers its event, at once or later.
    pub(crate) const fn replies(&self) -> bool {
        matches!(
            self.reply_role,
            Some(ReplyRole::Returns | ReplyRole::AnswersLater)
        )
    }

    /// Returns whether the handler takes a request, and does not answer it.
    pub(crate) const fn only_observes(&self) -> bool {
        matches!(self.event_role, EventRole::Request) && !self.replies()
    }

    /// Returns whether the handler belongs to `replies![..]`.
    pub(crate) const fn stores_replies(&self) -> bool {
        matches!(self.reply_role, Some(ReplyRole::Stores))
    }
}

pub(super) const fn saga_among(arguments: &[ArgumentRole]) -> Option<SagaArgument> {
    match arguments {
        [] => None,
        [ArgumentRole::LocksSaga(saga), ..] => Some(*saga),
        [_, others @ ..] => saga_among(others),
    }
}

pub(super) const fn count_sagas(arguments: &[ArgumentRole]) -> usize {
    match arguments {
        [] => 0,
        [ArgumentRole::LocksSaga(_), others @ ..] => 1 + count_sagas(others),
        [_, others @ ..] => count_sagas(others),
    }
}

/// Returns the type of the request in an argument `ReplyTo`.
pub(super) const fn reply_to_among(arguments: &[ArgumentRole]) -> Option<&'static str> {
    match arguments {
        [] => None,
        [ArgumentRole::ReplyTo(request), ..] => Some(request),
        [_, others @ ..] => reply_to_among(others),
    }
}
