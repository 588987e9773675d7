//! Implements `#[derive(IntegrationEvent)]`.

mod attr;
mod check;
mod expand;
mod field;
mod key;
mod subject;
mod upcast;

use proc_macro2::TokenStream;
use syn::DeriveInput;

use crate::{ctxt::Ctxt, root::Root};

/// Expands the derive: `compile_error!`s and an impl. There is an impl even after an error, so that uses of the event do
/// not report the same mistake again.
pub(crate) fn derive(input: TokenStream, root: Root) -> TokenStream {
    let input: DeriveInput = match syn::parse2(input) {
        Ok(input) => input,
        Err(error) => return error.to_compile_error(),
    };
    let ctxt = Ctxt::new();
    let attr = attr::EventAttr::read(&input, root, &ctxt);
    if let Err(error) = attr.root.check(crate::symbol::EVENT) {
        return error.to_compile_error();
    }
    let can_implement = check::shape(&input, &ctxt);
    let expansion = if can_implement {
        expand::expand(&input, &attr, &ctxt)
    } else {
        TokenStream::new()
    };
    let mut tokens = ctxt.into_compile_errors();
    tokens.extend(expansion);
    tokens
}
