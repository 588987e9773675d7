//! `key = ..`.

use proc_macro2::TokenStream;
use quote::{quote, quote_spanned};
use syn::{DeriveInput, Token};

use super::field::{Field, Purpose};
use crate::{ctxt::Ctxt, root::Root};

const PURPOSE: Purpose = Purpose {
    what: "the ordering key",
    method: "key = method()",
};

/// The method `key`; `None` if the key does not fit the type, which `ctxt` is told.
pub(crate) fn method(
    key: &Field,
    input: &DeriveInput,
    root: &Root,
    ctxt: &Ctxt,
) -> Option<TokenStream> {
    let span = key.span();
    // Of one hygiene with the rest of the expression, which the compiler then points at.
    let this = Token![self](span);
    let private = root.private_at(span);
    let value = key.expand(&this, input, &PURPOSE, ctxt, |value| {
        let text = quote_spanned!(span=> #private::OrderingKey::ordering_key(#value));
        if !key.is_method() {
            return text;
        }
        // The method's result does not outlive the expression.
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
