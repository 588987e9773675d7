//! Refuses a handler of a batch that asks its context about one message, as with `cx.idempotency_key()`.
//!
//! The macro sees only the handler's body. For an idempotency key in another function, `Context` has a check at run time.

use proc_macro2::{Ident, TokenStream, TokenTree};
use syn::{FnArg, Pat};

use super::input::Function;
use crate::{ctxt::Ctxt, symbol::CONTEXT_ARGUMENT, tokens};

/// The methods of `Context` whose results differ between the messages of a batch.
const METHODS: &[&str] = &[
    "idempotency_key",
    "idempotency_key_for",
    "message_id",
    "subject",
    "key",
    "headers",
    "attribute",
    "version",
    "occurred_at",
    "correlation_id",
    "causation_id",
];

/// Reports each call of such a method on the context of a batch.
pub(crate) fn check(function: &Function, ctxt: &Ctxt) {
    let Some(context) = function.sig.inputs.iter().find_map(context_name) else {
        return;
    };
    let members = used_members(function.body.clone(), context).unwrap_or_default();
    for method in members {
        if METHODS.iter().any(|name| method == name) {
            let message = format!(
                "each message of a batch has its own `{method}`: take `Vec<Envelope<..>>`, and write \
                 `{context}.for_message(&message).{method}`"
            );
            ctxt.error(&method, message);
        }
    }
}

fn context_name(argument: &FnArg) -> Option<&Ident> {
    match argument {
        FnArg::Typed(typed) if tokens::is_named(&typed.ty, CONTEXT_ARGUMENT) => match &*typed.pat {
            Pat::Ident(pattern) => Some(&pattern.ident),
            _ => None,
        },
        _ => None,
    }
}

/// Returns each `member` of a `variable.member` in `body`. Returns `None` if the variable's name also stands alone,
/// because `let cx = cx.for_message(..)` gives the name another meaning.
fn used_members(body: TokenStream, variable: &Ident) -> Option<Vec<Ident>> {
    let is_dot = |token: &TokenTree| matches!(token, TokenTree::Punct(dot) if dot.as_char() == '.');
    let body: Vec<TokenTree> = body.into_iter().collect();
    let mut members = Vec::new();
    for (index, token) in body.iter().enumerate() {
        let is_field = body[..index].last().is_some_and(is_dot);
        match token {
            TokenTree::Group(group) => members.extend(used_members(group.stream(), variable)?),
            TokenTree::Ident(name) if name == variable && !is_field => match &body[index + 1..] {
                [dot, TokenTree::Ident(member), ..] if is_dot(dot) => members.push(member.clone()),
                _ => return None,
            },
            _ => {}
        }
    }
    Some(members)
}
