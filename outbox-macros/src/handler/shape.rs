//! The kinds of a handler's arguments.

use syn::Type;

use crate::tokens;

/// The arguments, as far as they are right.
#[derive(Default)]
pub(crate) struct Shape<'a> {
    /// `None` if no impl could compile.
    pub(crate) event: Option<Event<'a>>,
    /// The first argument is a `Vec` of it.
    pub(crate) takes_batches: bool,
    /// The arguments after the event.
    pub(crate) arguments: Vec<Argument<'a>>,
    /// The function is in a trait or an impl, where no struct can be.
    pub(crate) is_method: bool,
}

/// The first argument, or what it is a `Vec` of.
#[derive(Clone, Copy)]
pub(crate) enum Event<'a> {
    /// `E`.
    Bare(&'a Type),
    /// `Envelope<E>`; the `E`.
    Enveloped(&'a Type),
    /// A name such as `OrderPlacedEnvelope`. It can be the alias that the derive adds, or an event with such a name. Only
    /// the compiler can tell.
    Named(&'a Type),
}

/// Another argument.
#[derive(Clone, Copy)]
pub(crate) enum Argument<'a> {
    /// `&DatabaseTransaction`; the type after the `&`.
    Transaction(&'a Type),
    /// Any other, by value.
    Extractor(&'a Type),
}

impl Argument<'_> {
    /// Whether the function can use the transaction through it. An extractor can borrow it.
    pub(crate) fn may_use_transaction(&self) -> bool {
        match self {
            Argument::Transaction(_) => true,
            Argument::Extractor(ty) => tokens::has_lifetime(ty),
        }
    }
}
