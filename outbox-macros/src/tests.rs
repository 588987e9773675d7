//! Checks that no input makes a macro panic, and that each expansion is valid syntax.

use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};
use quote::quote;

use crate::{event, handler, root::Root};

fn derive(input: TokenStream) -> TokenStream {
    event::derive(input, Root::outbox())
}

fn handle(options: TokenStream, item: TokenStream) -> TokenStream {
    handler::handler(options, item, Root::outbox())
}

/// Returns every prefix of `tokens`, and every variant in which one token is left out, at any depth.
fn mutilated(tokens: &TokenStream) -> Vec<TokenStream> {
    let tokens: Vec<TokenTree> = tokens.clone().into_iter().collect();
    let mut all = Vec::new();
    for index in 0..tokens.len() {
        let before = &tokens[..index];
        let after = &tokens[index + 1..];
        all.push(before.iter().cloned().collect());
        all.push(before.iter().chain(after).cloned().collect());
        if let TokenTree::Group(group) = &tokens[index] {
            for inner in mutilated(&group.stream())
                .into_iter()
                .chain([TokenStream::new()])
            {
                let group = TokenTree::Group(Group::new(group.delimiter(), inner));
                all.push(
                    before
                        .iter()
                        .chain([&group])
                        .chain(after)
                        .cloned()
                        .collect(),
                );
            }
        }
    }
    all
}

fn reads(expansion: TokenStream) -> bool {
    syn::parse2::<syn::File>(expansion).is_ok()
}

fn events() -> Vec<TokenStream> {
    vec![
        quote! {
            #[event(subject = "a.b", type = "t", version = 2, key = a.0.b(), upcast_from = Old<T, u8>, crate = "x::y")]
            #[serde(tag = "t")]
            pub(crate) struct Event<T: Clone = u8, const N: usize = 3> where T: Copy { a: (T,), r#type: [u8; N] }
        },
        quote! {
            #[event(subject = "a.b", key = id, crate = $crate::core)]
            enum Event { A { id: u8 }, #[serde(skip)] B { id: String, more: u8 } }
        },
        quote!(
            #[event(subject = "a", key = 0.1)]
            struct Event((u8, u8), &'static str);
        ),
        quote!(#[event(subject = "a")] union Event<'a> { a: u8 }),
    ]
}

fn options() -> TokenStream {
    quote! {
        consumer = "c", max_attempts = 5, max_crashes = 3, backoff = Backoff::fixed(Duration::ZERO),
        timeout = Duration::from_secs(30), crate = "x::y"
    }
}

fn function() -> TokenStream {
    quote! {
        #[cfg(test)]
        pub(crate) async fn handles<T>(
            event: Envelope<E>,
            tx: &Tx,
            State(app): State<App>,
            #[cfg(a)] cx: &mut Context,
            other: Other<'_>,
        ) -> Result<(), E> where T: Copy {
            Ok(())
        }
    }
}

#[test]
fn derives_of_anything() {
    for event in events() {
        assert!(reads(derive(event.clone())));
        for input in mutilated(&event) {
            let text = input.to_string();
            assert!(reads(derive(input)), "{text}");
        }
    }
}

#[test]
fn handlers_of_anything() {
    assert!(reads(handle(options(), function())));
    for options in mutilated(&options()) {
        let text = options.to_string();
        assert!(reads(handle(options, function())), "{text}");
    }
    // The macro passes the item through even if it is invalid, so only the added tokens have to parse.
    for item in mutilated(&function()) {
        let added = handle(options(), item.clone())
            .into_iter()
            .skip(item.into_iter().count());
        assert!(reads(added.collect()));
    }
}

#[test]
fn the_function_is_handed_through_untouched() {
    let function = function();
    let count = function.clone().into_iter().count();
    let kept: TokenStream = handle(options(), function.clone())
        .into_iter()
        .take(count)
        .collect();
    assert_eq!(kept.to_string(), function.to_string());
}

/// `macro_rules` puts what it captured into groups without delimiters.
#[test]
fn invisible_groups_are_seen_through() {
    let group = |tokens| TokenTree::Group(Group::new(Delimiter::None, tokens));
    let subject = group(quote!("a.b"));
    let version = group(quote!(2));
    let key = group(quote!(id));
    let older = group(quote!(Old));
    let derived = derive(quote! {
        #[event(subject = #subject, version = #version, key = #key, upcast_from = #older)]
        struct Event { id: u8 }
    });
    assert!(!derived.to_string().contains("compile_error"), "{derived}");

    let consumer = group(quote!("c"));
    let attempts = group(quote!(5));
    let event = group(quote!(Envelope<E>));
    let tx = group(quote!(&Tx));
    let result = group(quote!(Result<(), E>));
    let expanded = handle(
        quote!(consumer = #consumer, max_attempts = #attempts),
        quote!(async fn handles(event: #event, tx: #tx) -> #result { Ok(()) }),
    );
    assert!(
        !expanded.to_string().contains("compile_error"),
        "{expanded}"
    );
    assert!(expanded.to_string().contains("Tx as"), "{expanded}");

    let unit = group(quote!(()));
    let expanded = handle(
        quote!(consumer = "c"),
        quote!(async fn handles(event: E) -> #unit {}),
    );
    assert!(expanded.to_string().contains("compile_error"), "{expanded}");
}
