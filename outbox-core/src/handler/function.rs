//! This module defines the trait that `#[handler]` implements and the runtime calls.

use super::{
    HandlerCall, HandlerFuture, HandlerOptions, Payload, Requirements,
    info::{
        ArgumentRole, HandlerInfo, ObservedReplies, ReplyRole, SagaKeySource, StartsSaga,
        count_sagas, reply_to_among, saga_among,
    },
};
use crate::message::{foreign::UserFunction, route::Route};

/// A function that handles one kind of event. Implemented by `#[handler]`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a handler",
    label = "not a handler",
    note = "write `#[handler(consumer = \"..\")]` above the function"
)]
pub trait Handler: Default + Send + Sync + 'static {
    /// The event that the handler takes, or `Json` or `Bytes`.
    type Event: Payload;
    /// The `subject` option of `#[handler]`.
    const SUBJECT: Option<&'static str> = None;
    /// The `id` option of `#[handler]`, which computes the id of a message.
    const ID: Option<UserFunction> = None;
    /// The `key` option of `#[handler]`, which computes the ordering key of a message.
    const KEY: Option<UserFunction> = None;
    /// The `saga_key` option of `#[handler]`, which computes the key of a message's saga.
    const SAGA_KEY: Option<UserFunction> = None;
    /// The `observes_replies` option of `#[handler]`.
    const OBSERVES_REPLIES: bool = false;
    /// The function's path, for errors and logs.
    const NAME: &'static str;
    /// The name of the handler's consumer.
    const CONSUMER: &'static str;
    /// The consumer that had the handler before.
    const MOVED_FROM: Option<&'static str> = None;
    /// `true` if the handler takes a `Vec` of events.
    const TAKES_BATCHES: bool = false;
    /// `true` if the handler may use the delivery's transaction. Otherwise no transaction is open when the handler
    /// starts.
    const TAKES_TRANSACTION: bool = true;
    /// The roles of the arguments that are neither the event nor the transaction.
    const ARGUMENTS: &'static [ArgumentRole] = &[];
    /// `true` if the handler returns the reply to its event.
    const RETURNS_REPLY: bool = false;
    /// `true` for outbox's own handlers that store the replies to a service's requests.
    const STORES_REPLIES: bool = false;
    /// The handler's description, which collects the other constants of this trait.
    const INFO: HandlerInfo = HandlerInfo {
        name: Self::NAME,
        consumer: Self::CONSUMER,
        moved_from: Self::MOVED_FROM,
        route: Route {
            event_type: match <Self::Event as Payload>::EVENT {
                Some((event_type, _)) => Some(event_type),
                None => None,
            },
            filter: Self::SUBJECT,
        },
        subject: match (Self::SUBJECT, <Self::Event as Payload>::EVENT) {
            (Some(subject), _) | (None, Some((_, subject))) => subject,
            (None, None) => "",
        },
        subject_template: <Self::Event as Payload>::SUBJECT_TEMPLATE,
        versions: <Self::Event as Payload>::versions,
        id: Self::ID,
        key: Self::KEY,
        takes_batches: Self::TAKES_BATCHES,
        takes_transaction: Self::TAKES_TRANSACTION || saga_among(Self::ARGUMENTS).is_some(),
        saga_key: match Self::SAGA_KEY {
            Some(function) => Some(SagaKeySource::Function(function)),
            None if <Self::Event as Payload>::CAN_HAVE_KEY => Some(SagaKeySource::OrderingKey),
            None => None,
        },
        observed_replies: if Self::OBSERVES_REPLIES {
            ObservedReplies::All
        } else {
            ObservedReplies::Own
        },
        arguments: Self::ARGUMENTS,
        reply_role: if Self::STORES_REPLIES {
            Some(ReplyRole::Stores)
        } else if Self::RETURNS_REPLY {
            Some(ReplyRole::Returns)
        } else if reply_to_among(Self::ARGUMENTS).is_some() {
            Some(ReplyRole::AnswersLater)
        } else {
            None
        },
        event_role: <Self::Event as Payload>::ROLE,
        announced_event: <Self::Event as Payload>::ANNOUNCED_EVENT,
    };

    /// Returns the options that `#[handler]` sets.
    #[must_use]
    fn options() -> HandlerOptions {
        HandlerOptions::new()
    }

    /// Declares the state and the transaction type that the handler's arguments need.
    fn requirements(_: &mut Requirements) {}

    /// Takes the arguments from `call` and runs the function.
    fn handle<'a>(&'a self, call: HandlerCall<'a>) -> HandlerFuture<'a>;
}

/// Returns what is wrong with the saga or the reply of a handler, as the text of a compile error.
const fn coordination_mistake(handler: &HandlerInfo) -> Option<&'static str> {
    let reply_to = reply_to_among(handler.arguments);
    let observes_replies = matches!(handler.observed_replies, ObservedReplies::All);
    Some(match handler.saga() {
        _ if handler.has_own_transaction() && handler.takes_transaction => {
            "a function in this `handlers![..]` takes `InboxRow`, and also outbox's transaction or a saga, which would \
             commit separately: remove `InboxRow`, or the other argument"
        }
        _ if handler.has_own_transaction() && handler.replies() => {
            "a function in this `handlers![..]` takes `InboxRow` and replies, and the reply would commit separately \
             from its effect: take a transaction of SeaORM or sqlx, or publish an event with `cx.statements`"
        }
        _ if handler.takes_batches && handler.describes_message() => {
            "a function in this `handlers![..]` takes a `Vec` and `Context`, which describes one message: take `BatchContext` \
             and `Vec<Envelope<..>>`, and write `cx.for_message(&message)` for the id, the headers or the idempotency key"
        }
        None if observes_replies => {
            "a function in this `handlers![..]` has `observes_replies`, and takes no saga, so it gets each reply anyway: \
             remove the option"
        }
        None if handler.saga_key_function().is_some() => {
            "a function in this `handlers![..]` has `saga_key`, and takes no saga: add an argument such as `Saga<T>`, \
             or remove the option"
        }
        Some(_) if count_sagas(handler.arguments) > 1 => {
            "a function in this `handlers![..]` takes two sagas: write one handler per saga, in different consumers"
        }
        Some(_) if handler.takes_batches => {
            "a function in this `handlers![..]` takes a saga and a `Vec`, whose messages can belong to different sagas: \
             take a single event"
        }
        // Any other event can be an outcome or a deadline, which has the saga's address.
        Some(saga)
            if handler.saga_key.is_none()
                && (observes_replies || !matches!(saga.starts, StartsSaga::Never)) =>
        {
            "a function in this `handlers![..]` takes a saga, and its event has no key that finds the saga: add \
             `key = field` to the `#[event(..)]`, or `saga_key = |message| message.payload.field` to the `#[handler(..)]`"
        }
        Some(saga) if matches!(saga.starts, StartsSaga::Always) && handler.replies() => {
            "a function in this `handlers![..]` replies, and takes `NewSaga`, so a second start would get no reply: \
             take `SagaEntry`, and reply in each case"
        }
        _ if handler.takes_batches && handler.replies() => {
            "a function in this `handlers![..]` replies, and takes a `Vec`: take a single request"
        }
        _ if reply_to.is_some() && matches!(handler.reply_role, Some(ReplyRole::Returns)) => {
            "a function in this `handlers![..]` returns a reply, and takes `ReplyTo`, so its request would get two \
             outcomes: remove one of them"
        }
        _ if reply_to.is_some() && !is_same_option(reply_to, handler.route.event_type) => {
            "a function in this `handlers![..]` takes a `ReplyTo` of another request: write `ReplyTo<E>` with the \
             function's own event"
        }
        _ => return None,
    })
}

/// Refuses, at compile time, handlers that cannot share a consumer.
///
/// # Panics
///
/// Panics if the handlers cannot share a consumer. `handlers!` calls this in a constant, so the panic is a compile
/// error.
#[allow(
    clippy::panic,
    reason = "only evaluated at compile time, where a panic is the error"
)]
#[track_caller]
pub const fn check(handlers: &[HandlerInfo]) {
    let mut this = 0;
    while this < handlers.len() {
        let a = &handlers[this];
        if a.subject.is_empty() {
            panic!(
                "a function in this `handlers![..]` takes `Json` or `Bytes`, and names no subject: add `subject = \"..\"` to \
                 its `#[handler(..)]`"
            );
        }
        if (a.id.is_some() || a.key.is_some()) && a.route.event_type.is_some() {
            panic!(
                "a function in this `handlers![..]` has `id` or `key`, and takes an event, which has its own id and key: \
                 remove the option, or take `Json` or `Bytes`"
            );
        }
        if let Some(mistake) = coordination_mistake(a) {
            panic!("{}", mistake);
        }
        let mut other = this + 1;
        while other < handlers.len() {
            let b = &handlers[other];
            if !is_same(a.consumer, b.consumer) {
                panic!(
                    "the functions in this `handlers![..]` name different consumers in `#[handler(consumer = \"..\")]`: \
                     give each consumer its own `.consumer(handlers![..])`"
                );
            }
            if is_same(a.name, b.name) {
                panic!("a function stands twice in this `handlers![..]`: remove one");
            }
            if is_same_route(a.route, b.route) {
                panic!(
                    "two functions in this `handlers![..]` take the same messages: give one of them another name in \
                     `#[handler(consumer = \"..\")]`, and its own `.consumer(handlers![..])`"
                );
            }
            if a.takes_batches != b.takes_batches {
                panic!(
                    "some functions in this `handlers![..]` take batches (`Vec<..>`) and others single events: give them \
                     different names in `#[handler(consumer = \"..\")]`, and each its own `.consumer(handlers![..])`"
                );
            }
            other += 1;
        }
        this += 1;
    }
}

const fn is_same_route(a: Route<'_>, b: Route<'_>) -> bool {
    is_same_option(a.event_type, b.event_type) && is_same_option(a.filter, b.filter)
}

const fn is_same_option(a: Option<&str>, b: Option<&str>) -> bool {
    match (a, b) {
        (Some(a), Some(b)) => is_same(a, b),
        (a, b) => a.is_none() && b.is_none(),
    }
}

/// Compares two strings. `==` cannot be used in a `const fn`.
const fn is_same(a: &str, b: &str) -> bool {
    let a = a.as_bytes();
    let b = b.as_bytes();
    if a.len() != b.len() {
        return false;
    }
    let mut index = 0;
    while index < a.len() {
        if a[index] != b[index] {
            return false;
        }
        index += 1;
    }
    true
}
