//! Describes the kinds of a handler's arguments.

use syn::Type;

use crate::tokens;

/// The valid arguments of a handler.
#[derive(Default)]
pub(crate) struct Shape<'a> {
    /// The handler's event. It is `None` if the signature has no usable event type. The macro then generates no impl of
    /// `Handler`.
    pub(crate) event: Option<Event<'a>>,
    /// The first argument is a `Vec` of events.
    pub(crate) takes_batches: bool,
    /// The arguments after the event.
    pub(crate) arguments: Vec<Argument<'a>>,
    /// The function takes `self`. It is then inside a trait or an impl, where the macro cannot add a struct.
    pub(crate) is_method: bool,
}

/// The form of the first argument, or of its elements if it is a `Vec`.
#[derive(Clone, Copy)]
pub(crate) enum Event<'a> {
    /// The event type `E` itself.
    Bare(&'a Type),
    /// An `Envelope<E>`. The variant holds the type `E`.
    Enveloped(&'a Type),
    /// A name such as `OrderPlacedEnvelope`. It can be the alias that the derive adds, or an event with such a name. Only
    /// the compiler can tell.
    Named(&'a Type),
}

/// An argument after the event.
#[derive(Clone, Copy)]
pub(crate) enum Argument<'a> {
    /// A reference such as `&DatabaseTransaction`. The variant holds the type after the `&`.
    Transaction(&'a Type),
    /// A mutable reference to a transaction or a connection of sqlx. The variant holds the type after the `&mut`.
    SqlxTransaction(&'a Type),
    /// An argument by value, whose type has to implement `FromDelivery`.
    Extractor(&'a Type),
}

impl Argument<'_> {
    /// Returns whether the function can reach the transaction through this argument. An extractor with a lifetime can
    /// borrow the transaction.
    pub(crate) fn may_use_transaction(&self) -> bool {
        match self {
            Argument::Transaction(_) | Argument::SqlxTransaction(_) => true,
            Argument::Extractor(ty) => tokens::has_lifetime(ty),
        }
    }
}
