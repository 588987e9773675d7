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
    let mut values = Vec::new();
    let mut steps = Vec::new();
    let mut steps_before_commit = Vec::new();
    // sqlx's transaction is locked only during the user's function, because the other steps run statements in it, too.
    let mut lock = TokenStream::new();
    for (index, argument) in arguments {
        let (Argument::Transaction(ty) | Argument::SqlxTransaction(ty) | Argument::Extractor(ty)) =
            argument;
        let private = attr.root.private_at(ty.span());
        let value = local(&format!("argument{index}"), ty.span());
        match argument {
            Argument::Transaction(_) => {
                let borrowed = quote_spanned!(ty.span()=> <#ty as #private::TransactionArgument>::borrow(&#call));
                steps.push(quote!(let #value = #borrowed?;));
                values.push(quote!(#value));
            }
            Argument::SqlxTransaction(_) => {
                let locked =
                    quote_spanned!(ty.span()=> <#ty as #private::SqlxArgument>::lock(&#call));
                lock = quote!(let mut #value = #locked?;);
                values.push(quote!(&mut #value));
            }
            Argument::Extractor(_) => {
                // The call spans the whole type, so that the compiler merges its errors with those of the type.
                let parameters = quote_spanned!(tokens::last_span(ty)=> (#call));
                let loading = quote_spanned!(ty.span()=> <#ty as #private::HandlerArgument<'_>>::load #parameters);
                let private = attr.root.private();
                steps.push(quote! {
                    let #private::Some(#value) = #loading.await? else {
                        return #private::Ok(());
                    };
                });
                values.push(quote!(#value.value));
                steps_before_commit.push(quote!(#value.before_commit.run().await?;));
            }
        }
    }

    let (span, returned) = match &function.sig.output {
        ReturnType::Type(_, ty) if tokens::has_impl_trait(ty) => {
            (tokens::peel(ty).span(), quote!(_))
        }
        // The constant `RETURNS_REPLY` names the type too. With the same span, the compiler merges both errors.
        ReturnType::Type(_, ty) => (tokens::peel(ty).span(), quote!(#ty)),
        ReturnType::Default => (name.span(), quote!(_)),
    };
    let result = local("result", span);
    let private = attr.root.private_at(span);
    let reply = local("reply", Span::call_site());
    let converted = quote_spanned!(span=> <#returned as #private::HandlerReturn<Self::Event>>::into_step(#result, #call));
    let block = quote! {{
        let #first = __take::<Self>(&#call)?;
        #(#steps)*
        let #result = { #lock #name(#first #(, #values)*).await };
        let #reply = #converted?;
        #(#steps_before_commit)*
        #reply.run().await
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
        Argument::Transaction(ty) => {
            let private = attr.root.private_at(ty.span());
            quote_spanned!(ty.span()=> <#ty as #private::TransactionArgument>::requirements)
                .into_iter()
                .chain(quote!((required);))
                .collect()
        }
        Argument::SqlxTransaction(ty) => {
            quote!(<#ty as #private::SqlxArgument>::requirements(required);)
        }
        Argument::Extractor(ty) => {
            quote!(<#ty as #private::HandlerArgument<'_>>::requirements(required);)
        }
    });
    quote! {
        #[allow(unused_variables)]
        fn requirements(required: &mut #private::Requirements) {
            #(#steps)*
        }
    }
}

/// Generates the constants `ARGUMENTS` and `RETURNS_REPLY`, which say whether the handler takes a saga or replies.
pub(crate) fn roles(function: &Function, attr: &HandlerAttr, shape: &Shape<'_>) -> TokenStream {
    let private = attr.root.private();
    let roles = shape
        .arguments
        .iter()
        .filter_map(|argument| match argument {
            Argument::Transaction(_) | Argument::SqlxTransaction(_) => None,
            Argument::Extractor(ty) => Some(quote!(<#ty as #private::HandlerArgument<'_>>::ROLE)),
        });
    let returns_reply = match &function.sig.output {
        ReturnType::Default => quote!(false),
        // A constant cannot name such a type, so only its spelling can tell.
        ReturnType::Type(_, ty) if tokens::has_impl_trait(ty) => {
            let is_reply = !tokens::has_unit_as_first_argument(ty);
            quote!(#is_reply)
        }
        ReturnType::Type(_, ty) => quote!(<#ty as #private::HandlerReturn<Self::Event>>::REPLIES),
    };
    quote! {
        const ARGUMENTS: &'static [#private::ArgumentRole] = &[#(#roles),*];
        const RETURNS_REPLY: #private::bool = #returns_reply;
    }
}

/// Returns the name of a local variable. The prefix keeps the variable from shadowing the user's function.
fn local(name: &str, span: Span) -> Ident {
    Ident::new(&format!("outbox_{name}"), span)
}
