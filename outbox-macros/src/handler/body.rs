//! Generates the methods that take the arguments from a delivery and call the user's function.
//!
//! Generated code that depends on one of the user's types has the span of that type, so that the compiler reports an
//! error there. All other code has the span of the `#[handler]` attribute, so lints treat it as a macro's output and
//! ignore it.

use proc_macro2::{Ident, Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::{ReturnType, spanned::Spanned};

use super::{
    attr::HandlerAttr,
    input::Function,
    shape::{Argument, Event, Shape},
};
use crate::tokens;

/// Generates the function `__take`, which decodes the handler's first argument. `__take` is generic over the handler,
/// and so compiles for any type. If the argument's type is not an event, the compiler reports one error, at
/// `type Event` in the impl of `Handler`.
pub(crate) fn take(attr: &HandlerAttr, shape: &Shape<'_>, event: Event<'_>) -> TokenStream {
    let private = attr.root.private();
    let one = match event {
        Event::Bare(_) => quote!(H::Event),
        Event::Enveloped(_) => quote!(#private::Envelope<H::Event>),
        Event::Named(ty) => quote!(#ty),
    };
    let argument = if shape.takes_batches {
        quote!(#private::Vec<#one>)
    } else {
        one
    };
    quote! {
        fn __take<H: #private::Handler>(
            call: &#private::HandlerCall<'_>,
        ) -> #private::Result<#argument, #private::HandlerError> {
            #private::EventArgument::take(call)
        }
    }
}

/// Generates the method `handle`, which extracts each argument and calls the user's function.
pub(crate) fn handle(
    function: &Function,
    attr: &HandlerAttr,
    shape: &Shape<'_>,
    event: Event<'_>,
) -> TokenStream {
    let name = &function.sig.ident;
    let call = local("call", Span::call_site());
    let (Event::Bare(ty) | Event::Enveloped(ty) | Event::Named(ty)) = event;
    let first = local("event", ty.span());
    let arguments = shape.arguments.iter().enumerate();
    let (values, steps): (Vec<_>, Vec<_>) = arguments
        .map(|(index, argument)| {
            let (Argument::Transaction(ty) | Argument::Extractor(ty)) = argument;
            let private = attr.root.private_at(ty.span());
            let taken = match argument {
                Argument::Transaction(_) => quote_spanned! {ty.span()=>
                    <#ty as #private::TransactionArgument>::borrow(&#call)
                },
                Argument::Extractor(_) => quote_spanned! {ty.span()=>
                    <#ty as #private::FromDelivery<'_>>::from_delivery(&#call)
                },
            };
            let value = local(&format!("argument{index}"), ty.span());
            let step = quote!(let #value = #taken?;);
            (value, step)
        })
        .unzip();

    let span = match &function.sig.output {
        ReturnType::Type(_, ty) => tokens::peel(ty).span(),
        ReturnType::Default => name.span(),
    };
    let result = local("result", span);
    let private = attr.root.private_at(span);
    let converted = quote_spanned!(span=> #private::HandlerReturn::into_handler_result(#result));
    let block = quote! {{
        let #first = __take::<Self>(&#call)?;
        #(#steps)*
        let #result = #name(#first #(, #values)*).await;
        #converted
    }};
    // The future gets the span of the user's function name, so that the compiler reports a future that is not `Send`
    // there.
    let private = attr.root.private_at(name.span());
    let future = quote_spanned!(name.span()=> #private::Box::pin(async move #block));
    quote! {
        fn handle<'a>(&'a self, #call: #private::HandlerCall<'a>) -> #private::HandlerFuture<'a> {
            #future
        }
    }
}

/// Generates an empty method `handle` for a function with a wrong signature, so that `handlers!` reports no further
/// errors.
pub(crate) fn stub(attr: &HandlerAttr) -> TokenStream {
    let private = attr.root.private();
    quote! {
        fn handle<'a>(&'a self, _: #private::HandlerCall<'a>) -> #private::HandlerFuture<'a> {
            ::core::unreachable!()
        }
    }
}

/// Generates the method `requirements`, which collects what the arguments need from the runtime.
pub(crate) fn requirements(attr: &HandlerAttr, shape: &Shape<'_>) -> TokenStream {
    let private = attr.root.private();
    let steps = shape.arguments.iter().map(|argument| match argument {
        Argument::Transaction(ty) => quote!(#private::Requirements::transaction::<#ty>(required);),
        Argument::Extractor(ty) => {
            quote!(<#ty as #private::FromDelivery<'_>>::requirements(required);)
        }
    });
    quote! {
        #[allow(unused_variables)]
        fn requirements(required: &mut #private::Requirements) {
            #(#steps)*
        }
    }
}

/// Returns the name of a local variable. The prefix keeps the variable from shadowing the user's function.
fn local(name: &str, span: Span) -> Ident {
    Ident::new(&format!("outbox_{name}"), span)
}
