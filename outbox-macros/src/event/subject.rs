//! `subject = "shop.{tenant}.orders.placed"`.

use proc_macro2::TokenStream;
use quote::{quote, quote_spanned};
use syn::{DeriveInput, LitStr, Token};

use super::{
    check,
    field::{Field, Purpose},
};
use crate::{ctxt::Ctxt, root::Root};

const PURPOSE: Purpose = Purpose {
    what: "a token of the subject",
    method: "{method()}",
};
const WHOLE: &str = "a field is a whole token between dots, as in `shop.{tenant}.orders`";

/// A subject that has passed the checks. Empty if none was given.
#[derive(Default)]
pub(crate) struct Subject(Vec<Part>);

enum Part {
    Text(String),
    Field(Field),
}

impl Subject {
    pub(crate) fn parse(literal: &LitStr) -> syn::Result<Self> {
        let error = |message: String| syn::Error::new(literal.span(), message);
        let refuse = |why: &str| error(format!("this subject is not allowed: {why}"));
        let mut parts = Vec::new();
        for token in split(&literal.value()) {
            let inner = token.strip_prefix('{').and_then(|it| it.strip_suffix('}'));
            if inner.unwrap_or(token).contains(['{', '}']) {
                return Err(refuse(WHOLE));
            }
            parts.push(match inner {
                None => Part::Text(token.to_owned()),
                Some(inner) => Part::Field(LitStr::new(inner, literal.span()).parse().map_err(|_| {
                    refuse(&format!(
                        "`{token}` is not a field (`{{tenant}}`), a path of fields (`{{order.tenant}}`), or a method without \
                         arguments (`{{region()}}`)"
                    ))
                })?),
            });
        }
        if matches!(parts.first(), Some(Part::Field(_))) {
            return Err(refuse(
                "it must begin with fixed text, as in `shop.{tenant}`, so that no value leads to the subjects of NATS or of another service",
            ));
        }
        let subject = Self(parts);
        check::subject(&subject.text(|_| Some("x".to_owned()))).map_err(error)?;
        Ok(subject)
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The tokens that are not fields. They stay the same when a field is added or renamed.
    pub(crate) fn fixed_text(&self) -> String {
        self.text(|_| None)
    }

    /// `SUBJECT`. With fields, also `SUBJECT_TEMPLATE` and the method `subject`.
    pub(crate) fn expand(&self, input: &DeriveInput, root: &Root, ctxt: &Ctxt) -> TokenStream {
        let private = root.private();
        let filter = self.text(|_| Some("*".to_owned()));
        let constant = quote!(const SUBJECT: &'static #private::str = #filter;);
        let fields = self.0.iter().filter_map(|part| match part {
            Part::Field(field) => Some(field),
            Part::Text(_) => None,
        });
        let Some(span) = fields.clone().next().map(Field::span) else {
            return constant;
        };
        let this = Token![self](span);
        let at_subject = root.private_at(span);
        let to_string = |value| quote_spanned!(span=> #at_subject::ToString::to_string(#value));
        let values = fields.filter_map(|field| {
            let name = field.names().join(".");
            let value = field.expand(&this, input, &PURPOSE, ctxt, to_string)?;
            Some(quote!((#name, #value)))
        });
        // A parameter of AsyncAPI has no dots in its name.
        let template = self.text(|field| Some(format!("{{{}}}", field.names().join("_"))));
        quote! {
            #constant
            const SUBJECT_TEMPLATE: &'static #private::str = #template;

            #[allow(unreachable_code)]
            fn subject(
                &#this,
            ) -> #private::Result<#private::Cow<'_, #private::str>, #private::PublishError> {
                #private::Result::map(#private::with_fields(#filter, &[#(#values),*]), #private::Cow::Owned)
            }
        }
    }

    fn text(&self, of_field: impl Fn(&Field) -> Option<String>) -> String {
        let tokens = self.0.iter().filter_map(|part| match part {
            Part::Text(text) => Some(text.clone()),
            Part::Field(field) => of_field(field),
        });
        tokens.collect::<Vec<_>>().join(".")
    }
}

/// Splits at the dots that are not between braces.
fn split(subject: &str) -> Vec<&str> {
    let (mut tokens, mut start, mut in_field) = (Vec::new(), 0, false);
    for (at, character) in subject.char_indices() {
        match character {
            '{' | '}' => in_field = character == '{',
            '.' if !in_field => {
                tokens.push(&subject[start..at]);
                start = at + 1;
            }
            _ => {}
        }
    }
    tokens.push(&subject[start..]);
    tokens
}
