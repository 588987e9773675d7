//! Generates the code for `upcast_from = Older`, which decodes an older version of an event and converts it.

use proc_macro2::TokenStream;
use quote::{quote, quote_spanned};
use syn::{DeriveInput, Type, spanned::Spanned};

use super::attr::EventAttr;

/// Generates the helper items that stand beside the impl of `IntegrationEvent`. The private trait `__Upcast` has all
/// bounds on the older version's type. So the compiler reports each unmet bound once, at `upcast_from = ..`.
pub(crate) fn items(older: &Type, input: &DeriveInput, attr: &EventAttr) -> TokenStream {
    let span = older.span();
    let private = attr.root.private_at(span);
    let mut name = input.ident.clone();
    name.set_span(span);
    let functions = functions(older, attr);
    quote_spanned! {span=>
        trait __Upcast:
            #private::IntegrationEvent + ::core::convert::From<<Self as __Upcast>::Older>
        {
            type Older: #private::IntegrationEvent;
        }

        #[automatically_derived]
        #[allow(deprecated)]
        impl __Upcast for #name {
            type Older = #older;
        }

        #functions

        #[allow(deprecated)]
        const _: () = __check::<#name>();
    }
}

/// Generates the methods `upcast` and `content_type`.
pub(crate) fn method(attr: &EventAttr) -> TokenStream {
    let private = attr.root.private();
    quote! {
        fn upcast(
            version: #private::u16,
            payload: &[#private::u8],
        ) -> #private::Result<Self, #private::DecodeError> {
            __upcast::<Self>(version, payload)
        }

        fn content_type(version: #private::u16) -> &'static #private::str {
            __content_type::<Self>(version)
        }
    }
}

/// Generates the functions that the methods `upcast` and `content_type` call, and `__check`, which fails at compile
/// time unless `E::Older` is an older version of the same event.
fn functions(older: &Type, attr: &EventAttr) -> TokenStream {
    let span = older.span();
    let private = attr.root.private_at(span);
    let event_type = attr.event_type();
    let version = attr.version();
    let same = format!(
        "`upcast_from` must name an older version of this event, with the type `{event_type}`"
    );
    let lower = format!("`upcast_from` must name an older version of this event, below {version}");
    let assertions = quote_spanned! {span=>
        ::core::assert!(
            __is_same(<E::Older as #private::IntegrationEvent>::TYPE.as_bytes(), #event_type.as_bytes()),
            #same
        );
        ::core::assert!(<E::Older as #private::IntegrationEvent>::VERSION < #version, #lower);
    };
    let private = attr.root.private();
    // The functions are generic, so they compile for any older type. A type that misses a bound is then reported only
    // once, at the impl of `__Upcast`.
    quote! {
        fn __upcast<E: __Upcast>(
            version: #private::u16,
            payload: &[#private::u8],
        ) -> #private::Result<E, #private::DecodeError> {
            #private::Result::map(
                #private::decode::<E::Older>(version, payload),
                <E as ::core::convert::From<E::Older>>::from,
            )
        }

        fn __content_type<E: __Upcast>(version: #private::u16) -> &'static #private::str {
            if version < #version {
                <E::Older as #private::IntegrationEvent>::content_type(version)
            } else {
                <E::Codec as #private::Codec<E>>::CONTENT_TYPE
            }
        }

        #[track_caller]
        const fn __check<E: __Upcast>() {
            #assertions
        }

        const fn __is_same(a: &[#private::u8], b: &[#private::u8]) -> bool {
            let mut index = 0;
            while index < a.len() && index < b.len() && a[index] == b[index] {
                index += 1;
            }
            index == a.len() && index == b.len()
        }
    }
}
