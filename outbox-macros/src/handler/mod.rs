//! Implements `#[handler]`.

mod attr;
mod body;
mod check;
mod expand;
mod filter;
mod input;
mod shape;

use proc_macro2::TokenStream;

use self::expand::HandleBody;
use crate::{ctxt::Ctxt, root::Root, symbol::HANDLER};

/// Expands the attribute: the function as it was written, `compile_error!`s, and an impl. There is an impl even after an
/// error, so that `handlers!` does not report the same mistake again.
pub(crate) fn handler(options: TokenStream, item: TokenStream, root: Root) -> TokenStream {
    let mut tokens = item.clone();
    match expand(options, item, root) {
        Ok(expansion) => tokens.extend(expansion),
        Err(error) => tokens.extend(error.to_compile_error()),
    }
    tokens
}

fn expand(options: TokenStream, item: TokenStream, root: Root) -> syn::Result<TokenStream> {
    let function: input::Function = syn::parse2(item)?;
    let ctxt = Ctxt::new();
    let attr = attr::HandlerAttr::read(options, root, &ctxt);
    attr.root.check(HANDLER)?;
    // The signature's errors are collected separately. If only the options have a mistake, the generated code still
    // calls the function, so that the compiler checks the function's types.
    let signature_errors = Ctxt::new();
    let shape = check::shape(&function.sig, &signature_errors);
    let handle_body = if signature_errors.is_clean() {
        HandleBody::CallFunction
    } else {
        HandleBody::Stub
    };
    let expansion = expand::expand(&function, &attr, &shape, handle_body);
    let mut tokens = ctxt.into_compile_errors();
    tokens.extend(signature_errors.into_compile_errors());
    tokens.extend(expansion);
    Ok(tokens)
}
