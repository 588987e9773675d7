//! Generates the method `key` from the option `key = ..`.

use proc_macro2::TokenStream;
use quote::{quote, quote_spanned};
use syn::{DeriveInput, Token};

use super::field::{Field, Purpose};
use crate::{ctxt::Ctxt, root::Root};

const PURPOSE: Purpose = Purpose {
    what: "the ordering key",
    method: "key = method()",
};

/// Generates the method `key`. If the type lacks the key's field, records an error in `ctxt` and returns `None`.
pub(crate) fn method(
    key: &Field,
    input: &DeriveInput,
    root: &Root,
    ctxt: &Ctxt,
) -> Option<TokenStream> {
    let span = key.span();
    // `self` gets the key's span too, so that the compiler's errors point at the key.
    let this = Token![self](span);
    let private = root.private_at(span);
    let value = key.expand(&this, input, &PURPOSE, ctxt, |value| {
        let text = quote_spanned!(span=> #private::OrderingKey::ordering_key(#value));
        if !key.is_method() {
            return text;
        }
        // The method's result is a temporary, so the key must not borrow from it.
        quote_spanned! {span=>
            #private::Option::map(#text, |key| #private::Cow::Owned(#private::Cow::into_owned(key)))
        }
    })?;
    let private = root.private();
    Some(quote! {
        fn key(&#this) -> #private::Option<#private::Cow<'_, #private::str>> {
            #value
        }
    })
}
