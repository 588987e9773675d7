//! Generates the struct that `handlers!` names, and its impls of `Handler` and `tower::Service`.

use proc_macro2::TokenStream;
use quote::{quote, quote_spanned};
use syn::{ext::IdentExt, spanned::Spanned};

use super::{
    attr::HandlerAttr,
    body,
    input::Function,
    shape::{Argument, Event, Shape},
};

/// The body of the generated method `handle`.
#[derive(Clone, Copy)]
pub(crate) enum HandleBody {
    CallFunction,
    /// A body that does not call the user's function, because its signature has errors. A call would make the compiler
    /// report these errors again.
    Stub,
}

/// Generates the items that follow the function: a struct with the function's name, and its impls.
pub(crate) fn expand(
    function: &Function,
    attr: &HandlerAttr,
    shape: &Shape<'_>,
    handle_body: HandleBody,
) -> TokenStream {
    if shape.is_method {
        return TokenStream::new();
    }
    let vis = &function.vis;
    let name = &function.sig.ident;
    let cfgs = function.cfgs();
    let handler = shape.event.map(|event| {
        let constants = constants(function, attr, shape, event);
        let functions = match handle_body {
            HandleBody::CallFunction => body::take(attr, shape, event),
            HandleBody::Stub => TokenStream::new(),
        };
        let methods = match handle_body {
            HandleBody::CallFunction => {
                let requirements = body::requirements(attr, shape);
                let handle = body::handle(function, attr, shape, event);
                let roles = body::roles(function, attr, shape);
                quote!(#roles #requirements #handle)
            }
            HandleBody::Stub => body::stub(attr),
        };
        let service = service(function, attr);
        let private = attr.root.private_at(name.span());
        quote! {
            #cfgs
            const _: () = {
                #functions

                #[automatically_derived]
                #[allow(deprecated, clippy::absolute_paths, clippy::implicit_return)]
                impl #private::Handler for #name {
                    #constants
                    #methods
                }

                #service
            };
        }
    });
    quote! {
        #cfgs
        #[doc(hidden)]
        #[allow(non_camel_case_types, unreachable_pub)]
        #[derive(::core::clone::Clone, ::core::marker::Copy, ::core::fmt::Debug, ::core::default::Default)]
        #vis struct #name {}

        #handler
    }
}

fn service(function: &Function, attr: &HandlerAttr) -> TokenStream {
    let name = &function.sig.ident;
    let private = attr.root.private();
    quote! {
        #[allow(unreachable_pub, clippy::implicit_return)]
        impl #name {
            /// The handler as a `tower::Service`.
            #[must_use]
            pub const fn service() -> Self {
                Self {}
            }
        }

        #[automatically_derived]
        #[allow(clippy::absolute_paths, clippy::implicit_return)]
        impl #private::Service<#private::TransactionalDelivery> for #name {
            type Response = #private::HandledDelivery;
            type Error = #private::DeliveryError;
            type Future = #private::ServiceFuture;

            fn poll_ready(
                &mut self,
                _: &mut #private::TaskContext<'_>,
            ) -> #private::Poll<#private::Result<(), Self::Error>> {
                #private::Poll::Ready(#private::Ok(()))
            }

            fn call(&mut self, outbox_request: #private::TransactionalDelivery) -> Self::Future {
                #private::call_handler::<Self>(outbox_request)
            }
        }
    }
}

/// Generates the items of `Handler` that do not depend on a delivery: the event's type, the constants and the options.
fn constants(
    function: &Function,
    attr: &HandlerAttr,
    shape: &Shape<'_>,
    event: Event<'_>,
) -> TokenStream {
    let private = attr.root.private();
    let options = attr.options();
    let consumer = &attr.consumer;
    let moved_from = attr.moved_from.iter();
    let name = function.sig.ident.unraw().to_string();
    let event = match event {
        Event::Bare(ty) | Event::Enveloped(ty) => quote_spanned!(ty.span()=> type Event = #ty;),
        Event::Named(ty) => quote_spanned! {ty.span()=>
            type Event = <#ty as #private::EventArgument>::Event;
        },
    };
    let selection = attr.selection();
    let takes_batches = shape.takes_batches;
    let takes_transaction = shape.arguments.iter().any(Argument::may_use_transaction);
    quote! {
        #event
        #selection
        const NAME: &'static #private::str = ::core::concat!(::core::module_path!(), "::", #name);
        const CONSUMER: &'static #private::str = #consumer;
        #(const MOVED_FROM: #private::Option<&'static #private::str> = #private::Some(#moved_from);)*
        const TAKES_BATCHES: #private::bool = #takes_batches;
        const TAKES_TRANSACTION: #private::bool = #takes_transaction;
        #options
    }
}
