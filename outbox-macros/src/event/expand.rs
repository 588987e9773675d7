//! The impl and the envelope's alias.

use proc_macro2::TokenStream;
use quote::{ToTokens, format_ident, quote, quote_spanned};
use syn::{DeriveInput, GenericParam, Generics, ext::IdentExt};

use super::{attr::EventAttr, key, upcast};
use crate::ctxt::Ctxt;

pub(crate) fn expand(input: &DeriveInput, attr: &EventAttr, ctxt: &Ctxt) -> TokenStream {
    let private = attr.root.private();
    let name = &input.ident;
    let (impl_generics, ty_generics, _) = input.generics.split_for_impl();
    // A missing derive of serde is reported at the type's name.
    let at_name = attr.root.private_at(name.span());
    let json = || quote_spanned!(name.span()=> #at_name::Json);
    let codec = attr
        .codec
        .as_ref()
        .map_or_else(json, ToTokens::to_token_stream);
    let where_clause = where_clause(&input.generics, attr, &codec);
    let (event_type, version) = (attr.event_type(), attr.version());

    let subject = attr.subject.expand(input, &attr.root, ctxt);
    let key = attr
        .key
        .as_ref()
        .and_then(|key| key::method(key, input, &attr.root, ctxt));
    // The checks are of use only once the rest is right.
    let older = attr.upcast_from.as_ref().filter(|_| ctxt.is_clean());
    let beside = older.map(|older| upcast::items(older, input, attr, &where_clause));
    let upcast = older.map(|_| upcast::method(attr));
    // Where there are parameters, only an associated constant can name them.
    let generic = older.filter(|_| !input.generics.params.is_empty());
    let version = generic.map_or_else(
        || quote!(#version),
        |_| quote!({ __check::<Self>(); #version }),
    );
    let alias = alias(input, attr);

    quote! {
        #alias

        const _: () = {
            #beside

            #[automatically_derived]
            #[allow(deprecated)]
            impl #impl_generics #private::IntegrationEvent for #name #ty_generics #where_clause {
                type Codec = #codec;
                const TYPE: &'static #private::str = #event_type;
                const VERSION: #private::u16 = #version;
                #subject
                #key
                #upcast
            }
        };
    }
}

/// The type's own clause; for generic types with the trait's requirements, which thus hold
/// wherever the codec can be used.
fn where_clause(generics: &Generics, attr: &EventAttr, codec: &TokenStream) -> TokenStream {
    let private = attr.root.private();
    if generics.params.is_empty() {
        return generics.where_clause.to_token_stream();
    }
    let own = generics
        .where_clause
        .iter()
        .flat_map(|clause| &clause.predicates);
    let own = quote!(#(#own,)*);
    let older = &attr.upcast_from.iter().collect::<Vec<_>>();
    quote! {
        where
            #own
            #(#older: #private::IntegrationEvent, Self: ::core::convert::From<#older>,)*
            #codec: #private::Codec<Self>,
            Self: ::core::marker::Sized + ::core::marker::Send + ::core::marker::Sync + 'static,
    }
}

/// `type OrderPlacedEnvelope = Envelope<OrderPlaced>`.
fn alias(input: &DeriveInput, attr: &EventAttr) -> TokenStream {
    let private = attr.root.private();
    let (vis, name) = (&input.vis, &input.ident);
    let alias = format_ident!("{}Envelope", name.unraw(), span = name.span());
    let doc = format!(
        "The event [`{0}`] with its id, time, source and headers.",
        name.unraw()
    );
    let (_, ty_generics, _) = input.generics.split_for_impl();
    // Bounds on the parameters of an alias are not enforced, and warned of.
    let params = input.generics.params.iter().map(|param| match param {
        GenericParam::Type(param) => {
            let (name, default) = (&param.ident, param.default.iter());
            quote!(#name #(= #default)*)
        }
        other => quote!(#other),
    });
    let params = (!input.generics.params.is_empty()).then(|| quote!(<#(#params),*>));
    quote! {
        #[doc = #doc]
        #[allow(dead_code, deprecated, unreachable_pub)]
        #vis type #alias #params = #private::Envelope<#name #ty_generics>;
    }
}
