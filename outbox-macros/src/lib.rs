//! The macros of `outbox`, which re-exports them: use that crate. This crate is internal: its interface can change in any release.
//!
//! Each macro reads its attribute (`attr`), checks the item (`check`), and writes the code (`expand`). All mistakes are
//! reported together, each at its place. The code is written even after a mistake, so that one mistake gives one error.
//!
//! There are two sets of macros. The code of the first uses only `::outbox::__private` and `::core`. The code of the
//! second, which `outbox-core` re-exports, uses `::outbox_core::__private`.

mod ctxt;
mod event;
mod handler;
mod options;
mod root;
mod saga;
mod sql;
mod suggest;
mod symbol;
mod tokens;

use proc_macro::TokenStream;

use self::root::Root;

// The crate `outbox` compiles the examples. It would be built twice if this crate depended on it.
#[cfg_attr(not(doctest), doc = include_str!("../docs/event.md"))]
#[proc_macro_derive(IntegrationEvent, attributes(event))]
pub fn derive_integration_event(input: TokenStream) -> TokenStream {
    debug(event::derive(input.into(), Root::outbox()))
}

#[cfg_attr(not(doctest), doc = include_str!("../docs/handler.md"))]
#[proc_macro_attribute]
pub fn handler(options: TokenStream, item: TokenStream) -> TokenStream {
    debug(handler::handler(
        options.into(),
        item.into(),
        Root::outbox(),
    ))
}

#[cfg_attr(not(doctest), doc = include_str!("../docs/saga.md"))]
#[proc_macro_derive(SagaState, attributes(saga))]
pub fn derive_saga_state(input: TokenStream) -> TokenStream {
    debug(saga::derive(input.into(), Root::outbox()))
}

/// [`IntegrationEvent`](macro@IntegrationEvent) for packages that depend on `outbox-core`.
#[proc_macro_derive(CoreIntegrationEvent, attributes(event))]
pub fn derive_core_integration_event(input: TokenStream) -> TokenStream {
    debug(event::derive(input.into(), Root::core()))
}

/// [`handler`](macro@handler) for packages that depend on `outbox-core`.
#[proc_macro_attribute]
pub fn core_handler(options: TokenStream, item: TokenStream) -> TokenStream {
    debug(handler::handler(options.into(), item.into(), Root::core()))
}

/// Builds a piece of SQL with its values. Only `outbox-seaorm` can use this macro.
#[doc(hidden)]
#[proc_macro]
pub fn sql(input: TokenStream) -> TokenStream {
    sql::expand(input.into()).into()
}

fn debug(expansion: proc_macro2::TokenStream) -> TokenStream {
    if std::env::var_os("OUTBOX_MACROS_DEBUG").is_some_and(|value| value == "1") {
        eprintln!("{expansion}\n");
    }
    expansion.into()
}

#[cfg(test)]
mod tests;
