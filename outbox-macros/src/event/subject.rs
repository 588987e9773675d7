//! Parses an event's subject, such as `shop.{tenant}.orders.placed`, and generates the items that return it.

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
const FIELD_IS_WHOLE_TOKEN: &str =
    "a field is a whole token between dots, as in `shop.{tenant}.orders`";

/// A checked subject, as its dot-separated tokens. It is empty if the event has no valid subject.
#[derive(Default)]
pub(crate) struct Subject(Vec<SubjectToken>);

enum SubjectToken {
    Text(String),
    Field(Field),
}

impl Subject {
    pub(crate) fn parse(literal: &LitStr) -> syn::Result<Self> {
        let error = |message: String| syn::Error::new(literal.span(), message);
        let refuse = |why: &str| error(format!("this subject is not allowed: {why}"));
        let mut parts = Vec::new();
        for token in split(&literal.value()) {
            let inner = token
                .strip_prefix('{')
                .and_then(|rest| rest.strip_suffix('}'));
            if inner.unwrap_or(token).contains(['{', '}']) {
                return Err(refuse(FIELD_IS_WHOLE_TOKEN));
            }
            let Some(inner) = inner else {
                parts.push(SubjectToken::Text(token.to_owned()));
                continue;
            };
            let field = LitStr::new(inner, literal.span()).parse().map_err(|_| {
                refuse(&format!(
                    "`{token}` is not a field (`{{tenant}}`), a path of fields (`{{order.tenant}}`), or a method without \
                     arguments (`{{region()}}`)"
                ))
            })?;
            parts.push(SubjectToken::Field(field));
        }
        if matches!(parts.first(), Some(SubjectToken::Field(_))) {
            return Err(refuse(
                "it must begin with fixed text, as in `shop.{tenant}`, so that no value leads to the subjects of \
                 NATS or of another service",
            ));
        }
        let subject = Self(parts);
        check::subject(&subject.text(|_| Some("x".to_owned()))).map_err(error)?;
        Ok(subject)
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the subject without its fields. This text does not change when a field is added or renamed.
    pub(crate) fn fixed_text(&self) -> String {
        self.text(|_| None)
    }

    /// Generates the constant `SUBJECT`. For a subject with fields, also generates `SUBJECT_TEMPLATE` and the method
    /// `subject`.
    pub(crate) fn expand(&self, input: &DeriveInput, root: &Root, ctxt: &Ctxt) -> TokenStream {
        let private = root.private();
        let filter = self.text(|_| Some("*".to_owned()));
        let constant = quote!(const SUBJECT: &'static #private::str = #filter;);
        let fields = self.0.iter().filter_map(|part| match part {
            SubjectToken::Field(field) => Some(field),
            SubjectToken::Text(_) => None,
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
        // The names are joined with `_`, because a parameter of AsyncAPI has no dots in its name.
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
            SubjectToken::Text(text) => Some(text.clone()),
            SubjectToken::Field(field) => of_field(field),
        });
        tokens.collect::<Vec<_>>().join(".")
    }
}

/// Splits at the dots that are not between braces.
fn split(subject: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    let mut start = 0;
    let mut in_field = false;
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
