//! Parses `#[handler(..)]`.

use proc_macro2::{Ident, Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::{
    Expr, Lit, LitBool,
    parse::{ParseStream, Parser},
    spanned::Spanned,
};

use super::filter;
use crate::{
    ctxt::Ctxt,
    options::{self, Options},
    root::Root,
    symbol::{
        BACKOFF, CONSUMER, CONSUMER_OPTIONS, CRATE, HANDLER_OPTIONS, ID, ISOLATION, KEY,
        MAX_ATTEMPTS, MAX_CRASHES, MAX_WAIT, MOVED_FROM, OBSERVES_REPLIES, SAGA_KEY, SUBJECT,
        TIMEOUT,
    },
};

/// The checked options of `#[handler(..)]`. An option with a mistake is left out.
pub(crate) struct HandlerAttr {
    pub(crate) consumer: String,
    pub(crate) moved_from: Option<String>,
    subject: Option<String>,
    functions: Vec<FunctionOption>,
    observes_replies: Option<LitBool>,
    values: Vec<ValueOption>,
    pub(crate) root: Root,
}

/// The option `id`, `key` or `saga_key`, whose value is a function of the message.
struct FunctionOption {
    /// The constant of the trait `Handler` that holds the function.
    constant: Ident,
    function: Expr,
}

/// An option that becomes a call of a setter of `HandlerOptions`.
struct ValueOption {
    setter: &'static str,
    value: Expr,
}

impl HandlerAttr {
    pub(crate) fn read(tokens: TokenStream, root: Root, ctxt: &Ctxt) -> Self {
        let mut this = Self {
            consumer: String::new(),
            moved_from: None,
            subject: None,
            functions: Vec::new(),
            observes_replies: None,
            values: Vec::new(),
            root,
        };
        let parser = |input: ParseStream<'_>| {
            let mut options = Options::new(HANDLER_OPTIONS).with_consumer_options(CONSUMER_OPTIONS);
            options.parse(input, ctxt, |name, input| this.set(name, input));
            Ok(())
        };
        ctxt.ok(parser.parse2(tokens));
        // After another error, the user may have written a `consumer` option that is misspelt or invalid. An error
        // about a missing consumer would then mislead.
        if this.consumer.is_empty() && ctxt.is_clean() {
            let message =
                "a handler needs the name of its consumer: `#[handler(consumer = \"..\")]`";
            ctxt.push(syn::Error::new(Span::call_site(), message));
        }
        this
    }

    fn set(&mut self, name: &str, input: ParseStream<'_>) -> syn::Result<()> {
        match name {
            CONSUMER => self.consumer = options::name(input, "consumer")?,
            MOVED_FROM => self.moved_from = Some(options::name(input, "consumer")?),
            SUBJECT => {
                // If parsing fails, this placeholder keeps `handlers!` from also reporting a missing subject.
                self.subject = Some(">".to_owned());
                self.subject = Some(filter::parse(input)?);
            }
            ID | KEY | SAGA_KEY => {
                let constant = Ident::new(&name.to_uppercase(), Span::call_site());
                let function = no_literal(
                    input,
                    "a function, such as `|message| message.payload.number`",
                )?;
                self.functions.push(FunctionOption { constant, function });
            }
            OBSERVES_REPLIES => self.observes_replies = Some(input.parse()?),
            CRATE => self.root.read_path(input)?,
            MAX_ATTEMPTS => self.add_value(MAX_ATTEMPTS, count(input)?),
            MAX_CRASHES => self.add_value(MAX_CRASHES, count(input)?),
            BACKOFF => {
                let expected = "a `Backoff`, such as `Backoff::fixed(Duration::from_secs(1))`";
                self.add_value(BACKOFF, no_literal(input, expected)?);
            }
            ISOLATION => {
                let expected = "an `Isolation`, such as `Isolation::Serializable`";
                self.add_value(ISOLATION, no_literal(input, expected)?);
            }
            MAX_WAIT => {
                let expected = "a `Duration`, such as `Duration::from_hours(6)`";
                self.add_value(MAX_WAIT, no_literal(input, expected)?);
            }
            _ => {
                let expected = "a `Duration`, such as `Duration::from_secs(30)`";
                self.add_value(TIMEOUT, no_literal(input, expected)?);
            }
        }
        Ok(())
    }

    fn add_value(&mut self, setter: &'static str, value: Expr) {
        self.values.push(ValueOption { setter, value });
    }

    /// Generates the constants `SUBJECT`, `ID`, `KEY`, `SAGA_KEY` and `OBSERVES_REPLIES` of the trait `Handler`. A constant
    /// is generated only if the user has set its option.
    pub(crate) fn selection(&self) -> TokenStream {
        let private = self.root.private();
        let subject = self.subject.iter();
        let observes_replies = self.observes_replies.iter();
        let names = self.functions.iter().map(|option| &option.constant);
        let functions = self.functions.iter().map(|option| &option.function);
        quote! {
            #(const SUBJECT: #private::Option<&'static #private::str> = #private::Some(#subject);)*
            #(const OBSERVES_REPLIES: #private::bool = #observes_replies;)*
            #(const #names: #private::Option<#private::UserFunction> =
                #private::Some(|outbox_message| #private::with_decoded::<Self::Event, _>(outbox_message, #functions));)*
        }
    }

    /// Generates the function `options`. A constant would allow only calls of `const fn` in an option's value, and a
    /// function allows any call.
    pub(crate) fn options(&self) -> TokenStream {
        let private = self.root.private();
        // The setter gets the value's span, so that the compiler reports a wrong type at the value.
        let setters = self.values.iter().map(|ValueOption { setter, value }| {
            let setter = Ident::new(setter, value.span());
            quote_spanned!(value.span()=> .#setter(#value))
        });
        quote! {
            fn options() -> #private::HandlerOptions {
                #private::HandlerOptions::new() #(#setters)*
            }
        }
    }
}

/// Parses an expression for a number. A literal must be above zero.
fn count(input: ParseStream<'_>) -> syn::Result<Expr> {
    let value: Expr = input.parse()?;
    match literal(&value) {
        Some(Lit::Int(number)) if number.base10_parse::<u32>().is_ok_and(|n| n > 0) => Ok(value),
        None => Ok(value),
        Some(other) => {
            let message = "expected a whole number above zero";
            Err(syn::Error::new(other.span(), message))
        }
    }
}

/// Parses an expression for a type that has no literals, such as `Duration`. A literal is refused with the text
/// `expected`.
fn no_literal(input: ParseStream<'_>, expected: &str) -> syn::Result<Expr> {
    let value: Expr = input.parse()?;
    match literal(&value) {
        None => Ok(value),
        Some(literal) => Err(syn::Error::new(
            literal.span(),
            format!("expected {expected}"),
        )),
    }
}

/// Returns the literal if the expression is one, even inside an invisible group of `macro_rules`.
fn literal(value: &Expr) -> Option<&Lit> {
    match value {
        Expr::Lit(literal) => Some(&literal.lit),
        Expr::Group(group) => literal(&group.expr),
        _ => None,
    }
}
