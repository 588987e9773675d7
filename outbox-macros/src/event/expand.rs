//! Generates the impl of `IntegrationEvent`, and the alias for the event's envelope.

use proc_macro2::TokenStream;
use quote::{ToTokens, format_ident, quote, quote_spanned};
use syn::{DeriveInput, GenericParam, Generics, ext::IdentExt};

use super::{attr::EventAttr, key, upcast};
use crate::ctxt::Ctxt;

pub(crate) fn expand(input: &DeriveInput, attr: &EventAttr, ctxt: &Ctxt) -> TokenStream {
    let private = attr.root.private();
    let name = &input.ident;
    let (impl_generics, ty_generics, _) = input.generics.split_for_impl();
    // The default codec gets the span of the type's name, so that the compiler reports a missing derive of serde there.
    let at_name = attr.root.private_at(name.span());
    let json = || quote_spanned!(name.span()=> #at_name::Json);
    let codec = attr
        .codec
        .as_ref()
        .map_or_else(json, ToTokens::to_token_stream);
    let where_clause = where_clause(&input.generics, attr, &codec);
    let event_type = attr.event_type();
    let number = attr.version();

    let subject = attr.subject.expand(input, &attr.root, ctxt);
    let key = attr
        .key
        .as_ref()
        .and_then(|key| key::method(key, input, &attr.root, ctxt));
    // The checks of `upcast_from` compare type and version, so they would mislead after an error in those options.
    let older = attr.upcast_from.as_ref().filter(|_| ctxt.is_clean());
    let upcast_items = older.map(|older| upcast::items(older, input, attr, &where_clause));
    let upcast = older.map(|_| upcast::method(attr));
    // `__check` verifies `upcast_from` at compile time. A constant outside the impl normally calls it, but such a
    // constant cannot name the type's generic parameters. So a generic event calls `__check` in its constant `VERSION`.
    let version = if older.is_some() && !input.generics.params.is_empty() {
        quote!({ __check::<Self>(); #number })
    } else {
        quote!(#number)
    };
    let alias = alias(input, attr);
    // The constant does not name the reply, so that a reply that is no event causes only one error.
    let reply_type = attr.reply.is_some().then(|| {
        quote! {
            const REPLY_TYPE: #private::Option<&'static #private::str> = #private::reply_type::<Self>();
        }
    });
    let dead_subject = attr.dead_subject.iter();
    let may_go_unread = attr.may_go_unread.iter();
    // After an error, the user may have written a key that is invalid. An error about a missing key would then mislead.
    let has_key = attr.key.is_some() || !ctxt.is_clean();
    let request = attr.reply.as_ref().map(|reply| {
        quote! {
            #[automatically_derived]
            #[allow(deprecated)]
            impl #impl_generics #private::Request for #name #ty_generics #where_clause {
                type Reply = #reply;
            }
        }
    });

    quote! {
        #alias

        const _: () = {
            #upcast_items

            #[automatically_derived]
            #[allow(deprecated)]
            impl #impl_generics #private::IntegrationEvent for #name #ty_generics #where_clause {
                type Codec = #codec;
                const TYPE: &'static #private::str = #event_type;
                const VERSION: #private::u16 = #version;
                const HAS_KEY: #private::bool = #has_key;
                #(const DEAD_SUBJECT: #private::Option<&'static #private::str> = #private::Some(#dead_subject);)*
                #(const MAY_GO_UNREAD: #private::bool = #may_go_unread;)*
                #reply_type
                #subject
                #key
                #upcast
            }

            #request
        };
    }
}

/// Generates the impl's `where` clause. For a generic type it adds the trait's requirements, so the impl exists for
/// exactly the parameters that the codec supports.
fn where_clause(generics: &Generics, attr: &EventAttr, codec: &TokenStream) -> TokenStream {
    let private = attr.root.private();
    if generics.params.is_empty() {
        return generics.where_clause.to_token_stream();
    }
    let predicates = generics
        .where_clause
        .iter()
        .flat_map(|clause| &clause.predicates);
    let own = quote!(#(#predicates,)*);
    let older = &attr.upcast_from.iter().collect::<Vec<_>>();
    quote! {
        where
            #own
            #(#older: #private::IntegrationEvent, Self: ::core::convert::From<#older>,)*
            #codec: #private::Codec<Self>,
            Self: ::core::marker::Sized + ::core::marker::Send + ::core::marker::Sync + 'static,
    }
}

/// Generates an alias such as `type OrderPlacedEnvelope = Envelope<OrderPlaced>`.
fn alias(input: &DeriveInput, attr: &EventAttr) -> TokenStream {
    let private = attr.root.private();
    let vis = &input.vis;
    let name = &input.ident;
    let alias = format_ident!("{}Envelope", name.unraw(), span = name.span());
    let doc = format!(
        "The event [`{0}`] with its id, time, source and headers.",
        name.unraw()
    );
    let (_, ty_generics, _) = input.generics.split_for_impl();
    // The bounds are left out, because the compiler ignores them on an alias and warns of them.
    let params = input.generics.params.iter().map(|param| match param {
        GenericParam::Type(param) => {
            let name = &param.ident;
            let default = param.default.iter();
            quote!(#name #(= #default)*)
        }
        other => quote!(#other),
    });
    let generics = (!input.generics.params.is_empty()).then(|| quote!(<#(#params),*>));
    quote! {
        #[doc = #doc]
        #[allow(dead_code, deprecated, unreachable_pub)]
        #vis type #alias #generics = #private::Envelope<#name #ty_generics>;
    }
}
