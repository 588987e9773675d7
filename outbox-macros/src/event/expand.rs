//! Generates the impl of `IntegrationEvent`, and the alias for the event's envelope.

use proc_macro2::TokenStream;
use quote::{ToTokens, format_ident, quote, quote_spanned};
use syn::{DeriveInput, ext::IdentExt};

use super::{attr::EventAttr, key, upcast};
use crate::ctxt::Ctxt;

pub(crate) fn expand(input: &DeriveInput, attr: &EventAttr, ctxt: &Ctxt) -> TokenStream {
    let private = attr.root.private();
    let name = &input.ident;
    // The default codec gets the span of the type's name, so that the compiler reports a missing derive of serde there.
    let at_name = attr.root.private_at(name.span());
    let json = || quote_spanned!(name.span()=> #at_name::Json);
    let codec = attr
        .codec
        .as_ref()
        .map_or_else(json, ToTokens::to_token_stream);
    let event_type = attr.event_type();
    let version = attr.version();

    let subject = attr.subject.expand(input, &attr.root, ctxt);
    let key = attr
        .key
        .as_ref()
        .and_then(|key| key::method(key, input, &attr.root, ctxt));
    // The checks of `upcast_from` compare type and version, so they would mislead after an error in those options.
    let older = attr.upcast_from.as_ref().filter(|_| ctxt.is_clean());
    let upcast_items = older.map(|older| upcast::items(older, input, attr));
    let upcast = older.map(|_| upcast::method(attr));
    let alias = alias(input, attr);
    // The constant does not name the reply, so that a reply that is no event causes only one error.
    let reply_type = attr.reply.is_some().then(|| {
        quote! {
            const REPLY_TYPE: #private::Option<&'static #private::str> = #private::reply_type::<Self>();
        }
    });
    let dead_subject = attr.dead_subject.iter();
    let lossy = attr.lossy.iter();
    let may_go_unread = attr.may_go_unread.iter();
    // After an error, the user may have written a key that is invalid. An error about a missing key would then mislead.
    let has_key = attr.key.is_some() || !ctxt.is_clean();
    let request = attr.reply.as_ref().map(|reply| {
        quote! {
            #[automatically_derived]
            #[allow(deprecated)]
            impl #private::Request for #name {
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
            impl #private::IntegrationEvent for #name {
                type Codec = #codec;
                const TYPE: &'static #private::str = #event_type;
                const VERSION: #private::u16 = #version;
                const HAS_KEY: #private::bool = #has_key;
                #(const DEAD_SUBJECT: #private::Option<&'static #private::str> = #private::Some(#dead_subject);)*
                #(const MAY_GO_UNREAD: #private::bool = #may_go_unread;)*
                #(const LOSSY: #private::bool = #lossy;)*
                #reply_type
                #subject
                #key
                #upcast
            }

            #request
        };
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
    quote! {
        #[doc = #doc]
        #[allow(dead_code, deprecated, unreachable_pub)]
        #vis type #alias = #private::Envelope<#name>;
    }
}
