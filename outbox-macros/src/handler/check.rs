//! Checks the signature of a handler.

use syn::{FnArg, PatType, ReturnType, Signature, Type, TypeReference};

use super::shape::{Argument, Event, Shape};
use crate::{
    ctxt::Ctxt,
    symbol::{
        BATCH_ARGUMENT, BATCH_CONTEXT_ARGUMENT, CONNECTION_ARGUMENTS, CONTEXT_ARGUMENT,
        ENVELOPE_ARGUMENT, SAGA_ARGUMENTS, SQLX_POOLS, SQLX_TRANSACTIONS, STATE_ARGUMENT,
        TRANSACTION_ARGUMENT,
    },
    tokens,
};

/// Checks the signature, and returns the arguments that are valid.
pub(crate) fn shape<'a>(sig: &'a Signature, ctxt: &Ctxt) -> Shape<'a> {
    let mut shape = Shape::default();
    if let Some(FnArg::Receiver(receiver)) = sig.inputs.first() {
        ctxt.error(
            receiver,
            "a handler is a function without `self`: take what it needs as `State<T>`",
        );
        shape.is_method = true;
        return shape;
    }
    qualifiers(sig, ctxt);
    let mut arguments = sig.inputs.iter().filter_map(|argument| match argument {
        FnArg::Typed(argument) => Some(argument),
        FnArg::Receiver(_) => None,
    });
    match arguments.next() {
        Some(first) => {
            shape.takes_batches = element(&first.ty).is_some();
            shape.event =
                event(first, arguments.clone(), ctxt).or_else(|| misplaced(arguments.clone()));
        }
        None => ctxt.error(
            &sig.ident,
            "a handler takes its event as the first argument",
        ),
    }
    let is_transaction = |argument: &Argument<'_>| !matches!(argument, Argument::Extractor(_));
    for written in arguments {
        match argument(written, ctxt) {
            Some(argument)
                if is_transaction(&argument) && shape.arguments.iter().any(is_transaction) =>
            {
                let message = "a handler has one transaction: remove this argument";
                ctxt.error(&written.ty, message);
            }
            argument => shape.arguments.extend(argument),
        }
    }
    result(sig, ctxt);
    shape
}

fn qualifiers(sig: &Signature, ctxt: &Ctxt) {
    if sig.asyncness.is_none() {
        ctxt.error(sig.fn_token, "a handler must be an `async fn`");
    }
    if let Some(token) = &sig.constness {
        ctxt.error(token, "a handler cannot be `const`");
    }
    if let syn::Safety::Unsafe(token) = &sig.safety {
        ctxt.error(token, "a handler cannot be `unsafe`");
    }
    if let Some(abi) = &sig.abi {
        ctxt.error(abi, "a handler cannot be `extern`");
    }
    if let Some(variadic) = &sig.variadic {
        ctxt.error(variadic, "a handler cannot be variadic");
    }
    if !sig.generics.params.is_empty() {
        let message = "a handler cannot be generic: write one function for each event";
        ctxt.error(&sig.generics.params, message);
    }
}

fn is_reference(ty: &Type) -> bool {
    matches!(tokens::peel(ty), Type::Reference(_))
}

/// Returns the name of the type if it is a saga argument, such as `Saga<Meal>`. An event can have such a name, too, but
/// usually has no type argument.
fn saga_name(ty: &Type) -> Option<&'static str> {
    SAGA_ARGUMENTS
        .into_iter()
        .find(|name| tokens::only_argument(ty, name).is_some())
}

/// Checks the first argument, which must be the event. `others` are the remaining arguments.
fn event<'a>(
    argument: &'a PatType,
    mut others: impl Iterator<Item = &'a PatType>,
    ctxt: &Ctxt,
) -> Option<Event<'a>> {
    check_attributes(argument, ctxt);
    let ty = tokens::peel(&argument.ty);
    if let Type::Reference(TypeReference { elem, .. }) = ty {
        ctxt.error(
            ty,
            if tokens::is_named(elem, TRANSACTION_ARGUMENT) || is_sqlx_transaction(elem) {
                "the first argument of a handler is its event: put it before the transaction"
            } else {
                "the first argument of a handler is its event, by value: remove the `&`"
            },
        );
        // If another argument is a reference, that one is the transaction, so this argument is meant as the event.
        let has_transaction = others.any(|other| is_reference(&other.ty));
        return if has_transaction { usable(elem) } else { None };
    }
    for name in [CONTEXT_ARGUMENT, BATCH_CONTEXT_ARGUMENT, STATE_ARGUMENT]
        .into_iter()
        .chain(saga_name(ty))
    {
        if tokens::is_named(ty, name) {
            ctxt.error(
                ty,
                format!("the first argument of a handler is its event: put it before `{name}`"),
            );
            return None;
        }
    }
    if tokens::has_impl_trait(ty) {
        ctxt.error(ty, "a handler cannot be generic: name the event's type");
        return None;
    }
    if tokens::has_lifetime(ty) {
        ctxt.error(ty, "an event cannot borrow: use a type without lifetimes");
        return None;
    }
    usable(ty)
}

/// Looks for the event among the later arguments, after a wrong first argument. If an event is found, the macro can
/// still generate the impl of `Handler`. Without that impl, `handlers!` would report a second error.
fn misplaced<'a>(mut arguments: impl Iterator<Item = &'a PatType>) -> Option<Event<'a>> {
    let is_event = |ty: &&Type| {
        let others = [
            CONTEXT_ARGUMENT,
            BATCH_CONTEXT_ARGUMENT,
            STATE_ARGUMENT,
            TRANSACTION_ARGUMENT,
        ];
        !matches!(ty, Type::Reference(_)) && !others.iter().any(|name| tokens::is_named(ty, name))
    };
    let ty = arguments.find_map(|argument| Some(tokens::peel(&argument.ty)).filter(is_event));
    ty.and_then(usable)
}

/// Returns the `E` of `Vec<E>`.
fn element(ty: &Type) -> Option<&Type> {
    tokens::only_argument(ty, BATCH_ARGUMENT).map(tokens::peel)
}

/// Returns the event in `ty`, which can be wrapped in `Vec` or `Envelope`. Returns `None` if `ty` has a lifetime or an
/// `impl Trait`, because the generated impl of `Handler` could not name such a type.
fn usable(ty: &Type) -> Option<Event<'_>> {
    if tokens::has_lifetime(ty) || tokens::has_impl_trait(ty) {
        return None;
    }
    let ty = element(ty).unwrap_or(ty);
    if let Some(event) = tokens::only_argument(ty, ENVELOPE_ARGUMENT) {
        return Some(Event::Enveloped(event));
    }
    let name = tokens::last_segment(ty).map(|segment| segment.ident.to_string());
    let named = name.is_some_and(|name| name.ends_with(ENVELOPE_ARGUMENT));
    Some(if named {
        Event::Named(ty)
    } else {
        Event::Bare(ty)
    })
}

fn argument<'a>(argument: &'a PatType, ctxt: &Ctxt) -> Option<Argument<'a>> {
    check_attributes(argument, ctxt);
    let ty = tokens::peel(&argument.ty);
    if tokens::has_impl_trait(ty) {
        ctxt.error(ty, "a handler cannot be generic: name the argument's type");
        return None;
    }
    if let Some(message) = sqlx_mistake(ty) {
        ctxt.error(ty, message);
        return None;
    }
    if tokens::is_named(ty, TRANSACTION_ARGUMENT) {
        ctxt.error(
            ty,
            "a handler borrows its transaction: write `&DatabaseTransaction`",
        );
        return None;
    }
    let Type::Reference(reference) = ty else {
        return Some(Argument::Extractor(ty));
    };
    for name in [
        CONTEXT_ARGUMENT,
        BATCH_CONTEXT_ARGUMENT,
        STATE_ARGUMENT,
        ENVELOPE_ARGUMENT,
    ] {
        if tokens::is_named(&reference.elem, name) {
            ctxt.error(ty, format!("take `{name}` by value: remove the `&`"));
            return None;
        }
    }
    if let Some(name) = saga_name(&reference.elem) {
        ctxt.error(ty, format!("take the saga by value: write `mut saga: {name}<..>`; it is saved when the handler returns `Ok`"));
        return None;
    }
    for name in CONNECTION_ARGUMENTS {
        if tokens::is_named(&reference.elem, name) {
            ctxt.error(
                ty,
                "a handler works in a transaction: take `&DatabaseTransaction`; if you need a connection, too, take it \
                 as `MayRepeat<DatabaseConnection>`",
            );
            return None;
        }
    }
    let is_mutable = reference.mutability.is_some();
    if is_mutable && tokens::is_named(&reference.elem, TRANSACTION_ARGUMENT) {
        ctxt.error(
            ty,
            "remove `mut`: a handler takes SeaORM's transaction as a shared reference",
        );
        return None;
    }
    if let Some(lifetime) = &reference.lifetime {
        ctxt.error(
            lifetime,
            "remove the lifetime: a handler borrows its transaction only while it runs",
        );
        return None;
    }
    if is_mutable {
        return Some(Argument::SqlxTransaction(&reference.elem));
    }
    if tokens::has_lifetime(&reference.elem) {
        ctxt.error(
            &reference.elem,
            "the type of a transaction has no lifetimes",
        );
        return None;
    }
    Some(Argument::Transaction(&reference.elem))
}

/// Returns the error for an argument that has the name of a type of sqlx, and that a handler cannot take in this form.
fn sqlx_mistake(ty: &Type) -> Option<&'static str> {
    let (inner, is_mutable) = match ty {
        Type::Reference(reference) => (
            tokens::peel(&reference.elem),
            reference.mutability.is_some(),
        ),
        _ => (ty, false),
    };
    if SQLX_POOLS.iter().any(|name| tokens::is_named(inner, name)) {
        return Some(
            "a write through the pool would commit separately, and a retry would repeat it: take \
             `tx: &mut sqlx::Transaction<'_, Postgres>`, or the same for your database. That transaction also records \
             that the message is handled. To only read through the pool, take it as `MayRepeat<PgPool>`",
        );
    }
    (is_sqlx_transaction(inner) && !is_mutable)
        .then_some("a handler borrows the transaction or connection of sqlx mutably: write `&mut` before the type")
}

/// Returns whether `ty` has the name of a connection or a transaction of sqlx.
fn is_sqlx_transaction(ty: &Type) -> bool {
    // Of the types named `Transaction`, only that of sqlx has a lifetime.
    let is_transaction = tokens::is_named(ty, "Transaction") && tokens::has_lifetime(ty);
    is_transaction
        || SQLX_TRANSACTIONS
            .iter()
            .any(|name| tokens::is_named(ty, name))
}

fn check_attributes(argument: &PatType, ctxt: &Ctxt) {
    for attr in &argument.attrs {
        if attr.path().is_ident("cfg") || attr.path().is_ident("cfg_attr") {
            ctxt.error(
                attr,
                "arguments of a handler cannot be conditional: write two functions",
            );
        }
    }
}

fn result(sig: &Signature, ctxt: &Ctxt) {
    const MESSAGE: &str = "a handler must say whether it failed: return `Result<(), HandlerError>`";
    match &sig.output {
        ReturnType::Default => ctxt.push(syn::Error::new(sig.paren_token.span.close(), MESSAGE)),
        ReturnType::Type(_, ty) => match tokens::peel(ty) {
            Type::Tuple(tuple) if tuple.elems.is_empty() => ctxt.error(tuple, MESSAGE),
            Type::Never(never) => ctxt.error(never, MESSAGE),
            _ => {}
        },
    }
}
