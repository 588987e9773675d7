//! Parses `#[handler(..)]`.

use proc_macro2::{Ident, Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::{
    Expr, Lit,
    parse::{ParseStream, Parser},
    spanned::Spanned,
};

use super::filter;
use crate::{
    ctxt::Ctxt,
    options::{self, Options},
    root::Root,
    symbol::{
        BACKOFF, CONSUMER, CONSUMER_OPTIONS, CRATE, HANDLER_OPTIONS, ID, KEY, MAX_ATTEMPTS,
        MAX_CRASHES, MAX_WAIT, SUBJECT, TIMEOUT,
    },
};

/// The longest name of a consumer in bytes.
const LONGEST: usize = 64;

/// The options, already checked; what was wrong is missing.
pub(crate) struct HandlerAttr {
    pub(crate) consumer: String,
    subject: Option<String>,
    /// `id` and `key`.
    functions: Vec<(Ident, Expr)>,
    /// Setters of `HandlerOptions` with their values.
    values: Vec<(&'static str, Expr)>,
    pub(crate) root: Root,
}

impl HandlerAttr {
    pub(crate) fn read(tokens: TokenStream, root: Root, ctxt: &Ctxt) -> Self {
        let mut this = Self {
            consumer: String::new(),
            subject: None,
            functions: Vec::new(),
            values: Vec::new(),
            root,
        };
        let parser = |input: ParseStream<'_>| {
            let mut options = Options::new(HANDLER_OPTIONS).or_of_consumer(CONSUMER_OPTIONS);
            options.parse(input, ctxt, |name, input| this.set(name, input));
            Ok(())
        };
        ctxt.ok(parser.parse2(tokens));
        // After another mistake it may only be misspelt.
        if this.consumer.is_empty() && ctxt.is_clean() {
            let message =
                "a handler needs the name of its consumer: `#[handler(consumer = \"..\")]`";
            ctxt.push(syn::Error::new(Span::call_site(), message));
        }
        this
    }

    fn set(&mut self, name: &str, input: ParseStream<'_>) -> syn::Result<()> {
        let value = match name {
            CONSUMER => {
                self.consumer = consumer(input)?;
                return Ok(());
            }
            SUBJECT => {
                // After a mistake, any subject keeps `handlers!` from reporting that it is missing.
                self.subject = Some(">".to_owned());
                self.subject = Some(filter::parse(input)?);
                return Ok(());
            }
            ID | KEY => {
                let constant = Ident::new(&name.to_uppercase(), Span::call_site());
                let example = "a function, such as `|message| message.payload.number`";
                self.functions.push((constant, no_literal(input, example)?));
                return Ok(());
            }
            CRATE => return self.root.read_path(input),
            MAX_ATTEMPTS => (MAX_ATTEMPTS, count(input)?),
            MAX_CRASHES => (MAX_CRASHES, count(input)?),
            BACKOFF => (
                BACKOFF,
                no_literal(
                    input,
                    "a `Backoff`, such as `Backoff::fixed(Duration::from_secs(1))`",
                )?,
            ),
            MAX_WAIT => (
                MAX_WAIT,
                no_literal(input, "a `Duration`, such as `Duration::from_hours(6)`")?,
            ),
            _ => (
                TIMEOUT,
                no_literal(input, "a `Duration`, such as `Duration::from_secs(30)`")?,
            ),
        };
        self.values.push(value);
        Ok(())
    }

    /// The constants `SUBJECT`, `ID` and `KEY`, if they are set.
    pub(crate) fn selection(&self) -> TokenStream {
        let private = self.root.private();
        let subject = self.subject.iter();
        let (names, functions): (Vec<_>, Vec<_>) = self.functions.iter().cloned().unzip();
        quote! {
            #(const SUBJECT: #private::Option<&'static #private::str> = #private::Some(#subject);)*
            #(const #names: #private::Option<#private::UserFunction> =
                #private::Some(|outbox_message| #private::with_decoded::<Self::Event, _>(outbox_message, #functions));)*
        }
    }

    /// The function `options`. Not a constant, so that a value can come from a function.
    pub(crate) fn options(&self) -> TokenStream {
        let private = self.root.private();
        // The call stands where the value does, and so does what the compiler says about its type.
        let setters = self.values.iter().map(|(name, value)| {
            let setter = Ident::new(name, value.span());
            quote_spanned!(value.span()=> .#setter(#value))
        });
        quote! {
            fn options() -> #private::HandlerOptions {
                #private::HandlerOptions::new() #(#setters)*
            }
        }
    }
}

/// An expression for a number. A literal must be above zero.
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

/// An expression for a value of a type that has no literals.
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

/// The literal that the expression is, also if it comes from `macro_rules`.
fn literal(value: &Expr) -> Option<&Lit> {
    match value {
        Expr::Lit(literal) => Some(&literal.lit),
        Expr::Group(group) => literal(&group.expr),
        _ => None,
    }
}

fn consumer(input: ParseStream<'_>) -> syn::Result<String> {
    let literal = options::string(input)?;
    let name = literal.value();
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let why = if name.is_empty() {
        "it is empty".to_owned()
    } else if !name.bytes().all(allowed) {
        "use letters, digits, `-` and `_`".to_owned()
    } else if name.len() > LONGEST {
        format!("it has {} bytes, and {LONGEST} is the limit", name.len())
    } else {
        return Ok(name);
    };
    let message = format!("this consumer name is not allowed: {why}");
    Err(syn::Error::new(literal.span(), message))
}
