//! Parses the function that has the attribute `#[handler]`.

use proc_macro2::TokenStream;
use quote::quote;
use syn::{
    Attribute, Signature, Token, Visibility,
    parse::{Parse, ParseStream},
};

/// The user's function. The macro does not parse the body, and leaves the errors in it to the
/// compiler.
pub(crate) struct Function {
    attrs: Vec<Attribute>,
    pub(crate) vis: Visibility,
    pub(crate) sig: Signature,
}

const NOT_A_FUNCTION: &str = "`#[handler]` is for async functions";

impl Parse for Function {
    fn parse(input: ParseStream<'_>) -> syn::Result<Self> {
        let attrs = input.call(Attribute::parse_outer)?;
        let vis: Visibility = input.parse()?;
        // Only qualifiers may precede `fn`. Any other item gets a clear error here, instead of a syntax error from syn.
        let ahead = input.fork();
        while !ahead.is_empty() && !ahead.peek(Token![fn]) {
            let keyword = ahead.peek(Token![const])
                || ahead.peek(Token![async])
                || ahead.peek(Token![unsafe])
                || ahead.peek(Token![extern])
                || ahead.peek(syn::LitStr);
            if !keyword {
                return Err(input.error(NOT_A_FUNCTION));
            }
            ahead.parse::<proc_macro2::TokenTree>()?;
        }
        let sig: Signature = input.parse()?;
        if input.peek(Token![;]) {
            return Err(input.error("a handler needs a body"));
        }
        input.parse::<TokenStream>()?;
        Ok(Self { attrs, vis, sig })
    }
}

impl Function {
    /// Returns the function's `#[cfg]` attributes, which the generated items need too.
    pub(crate) fn cfgs(&self) -> TokenStream {
        let cfgs = self.attrs.iter().filter(|attr| attr.path().is_ident("cfg"));
        quote!(#(#cfgs)*)
    }
}
