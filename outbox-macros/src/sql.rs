//! Expands `sql!`, with which `outbox-seaorm` writes its statements. That crate's `db/dialect/fragment.rs` has the syntax.

use proc_macro2::{Ident, Span, TokenStream};
use quote::quote;
use syn::{Error, Expr, LitStr, Result};

pub(crate) fn expand(input: TokenStream) -> TokenStream {
    syn::parse2(input)
        .and_then(|template| build_fragment(&template))
        .unwrap_or_else(Error::into_compile_error)
}

fn build_fragment(template: &LitStr) -> Result<TokenStream> {
    let mistake = |message| Error::new(template.span(), message);
    let whole = template.value();
    if whole.contains('?') {
        return Err(mistake("a `?` would have no value: write `${value}`"));
    }
    let fragment = Ident::new("fragment", Span::mixed_site());
    let mut steps = Vec::new();
    let mut rest = whole.as_str();
    while let Some((text, after_brace)) = rest.split_once('{') {
        let (code, after) = after_brace
            .split_once('}')
            .ok_or_else(|| mistake("a `{` has no `}`"))?;
        // With the template's span, the expression sees the caller's variables.
        let expression: Expr = LitStr::new(code, template.span()).parse()?;
        steps.push(match text.strip_suffix('$') {
            Some(text) => quote!(#fragment.push(&#text); #fragment.bind(&(#expression));),
            None => quote!(#fragment.push(&#text); #fragment.push(&(#expression));),
        });
        rest = after;
    }
    let caller = quote!(crate);
    Ok(quote!({
        let mut #fragment = #caller::db::dialect::Fragment::default();
        #(#steps)*
        #fragment.push(&#rest);
        #fragment
    }))
}
