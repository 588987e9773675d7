//! Parses and generates the access to a value of an event, for its key or its subject: `field`, `a.b` or `method()`.

use proc_macro2::{Ident, Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::{
    Data, DeriveInput, Fields, Index, Lit, LitStr, Member, Token,
    ext::IdentExt,
    parse::{Parse, ParseStream},
    spanned::Spanned,
    token,
};

use crate::{ctxt::Ctxt, options, suggest};

const EXPECTED: &str = "expected a field (`key = order_id`), a path of fields (`key = order.id`), or a method without \
                        arguments (`key = order_key()`)";

/// The path from an event to one of its values.
pub(crate) struct Field {
    /// The fields, from the outermost.
    fields: Vec<Member>,
    /// The method that is called on the last field, or on the event if there are no fields.
    method: Option<Ident>,
}

impl Parse for Field {
    fn parse(input: ParseStream<'_>) -> syn::Result<Self> {
        if input.peek(LitStr) {
            return Err(input.error("the key is written without quotes: `key = order_id`"));
        }
        let mut field = Self {
            fields: Vec::new(),
            method: None,
        };
        if input.peek(Token![self]) {
            input.parse::<Token![self]>()?;
            input.parse::<Token![.]>()?;
        }
        loop {
            match input.call(Ident::parse_any).map(raw_if_needed) {
                Ok(name) if input.peek(token::Paren) => {
                    let arguments;
                    syn::parenthesized!(arguments in input);
                    if !arguments.is_empty() {
                        let error = arguments.error(EXPECTED);
                        return Err(options::give_up(&arguments, error));
                    }
                    field.method = Some(name);
                    break;
                }
                Ok(name) => field.fields.push(Member::Named(name)),
                Err(_) => field.push_indices(input)?,
            }
            if input.parse::<Option<Token![.]>>()?.is_none() {
                break;
            }
        }
        if input.is_empty() || input.peek(Token![,]) {
            Ok(field)
        } else {
            Err(input.error(EXPECTED))
        }
    }
}

impl Field {
    /// Parses a tuple index such as `0`, or two indices such as `0.1`, which the lexer takes for one float literal.
    fn push_indices(&mut self, input: ParseStream<'_>) -> syn::Result<()> {
        let literal: Lit = input
            .parse()
            .map_err(|error| syn::Error::new(error.span(), EXPECTED))?;
        let digits = match &literal {
            Lit::Int(index) => index.to_string(),
            Lit::Float(indices) => indices.to_string(),
            _ => return Err(syn::Error::new(literal.span(), EXPECTED)),
        };
        for index in digits.split('.') {
            let index = index
                .parse()
                .map_err(|_| syn::Error::new(literal.span(), EXPECTED))?;
            self.fields.push(Member::Unnamed(Index {
                index,
                span: literal.span(),
            }));
        }
        Ok(())
    }

    /// Generates the expression that passes a reference to the value to `convert`. If the type lacks the field, records
    /// an error in `ctxt` and returns `None`.
    pub(crate) fn expand(
        &self,
        this: &Token![self],
        input: &DeriveInput,
        purpose: &Purpose,
        ctxt: &Ctxt,
        convert: impl Fn(TokenStream) -> TokenStream,
    ) -> Option<TokenStream> {
        let Purpose { what, method } = purpose;
        match (&input.data, self.fields.as_slice()) {
            (Data::Enum(data), [first, rest @ ..]) => {
                let mut complete = true;
                for variant in data
                    .variants
                    .iter()
                    .filter(|variant| !has(&variant.fields, first))
                {
                    let variant = &variant.ident;
                    let field = name(first);
                    let message = format!(
                        "the variant `{variant}` has no field `{field}` to take {what} from: add it, or use a method (`{method}`)"
                    );
                    ctxt.error(variant, message);
                    complete = false;
                }
                if !complete {
                    return None;
                }
                if data.variants.is_empty() {
                    return Some(quote!(match *#this {}));
                }
                let value = Ident::new("value", self.span());
                // The generated `match` is on `&self`, so `value` is already a reference. Only a nested field or a
                // method's result needs another `&`.
                let taken = if rest.is_empty() && self.method.is_none() {
                    convert(quote!(#value))
                } else {
                    convert(self.borrow(&quote!(#value), rest))
                };
                let arms = data.variants.iter().map(|variant| {
                    let name = &variant.ident;
                    quote!(Self::#name { #first: #value, .. } => #taken,)
                });
                Some(quote!(match #this { #(#arms)* }))
            }
            (Data::Struct(data), [first, ..]) if !has(&data.fields, first) => {
                let known: Vec<String> = data.fields.members().map(|field| name(&field)).collect();
                let message = format!(
                    "`{}` has no field `{}` to take {what} from: {}",
                    input.ident,
                    name(first),
                    suggest::hint(&name(first), &known)
                );
                ctxt.error(first, message);
                None
            }
            (_, fields) => Some(convert(self.borrow(&quote!(#this), fields))),
        }
    }

    /// Generates `&from.fields`, with the method's call if there is one. The tokens get the span of the user's option,
    /// so that a wrong type is reported there.
    fn borrow(&self, from: &TokenStream, fields: &[Member]) -> TokenStream {
        let span = self.span();
        let borrow = Token![&](span);
        let place = fields.iter().fold(
            from.clone(),
            |place, field| quote_spanned!(span=> #place.#field),
        );
        match &self.method {
            Some(method) => quote_spanned!(span=> #borrow #place.#method()),
            None => quote_spanned!(span=> #borrow #place),
        }
    }

    pub(crate) const fn is_method(&self) -> bool {
        self.method.is_some()
    }

    /// Returns the names of the fields and of the method, without `r#`.
    pub(crate) fn names(&self) -> Vec<String> {
        let method = self.method.iter().map(|method| method.unraw().to_string());
        self.fields.iter().map(name).chain(method).collect()
    }

    pub(crate) fn span(&self) -> Span {
        match (&self.method, self.fields.last()) {
            (Some(method), _) => method.span(),
            (None, Some(field)) => field.span(),
            (None, None) => Span::call_site(),
        }
    }
}

/// The phrases for the error about a missing field.
pub(crate) struct Purpose {
    /// The use of the value, such as "the ordering key".
    pub(crate) what: &'static str,
    /// The syntax for using a method instead of a field.
    pub(crate) method: &'static str,
}

/// Turns a keyword into a raw identifier, so that `type` names the field `r#type`.
fn raw_if_needed(name: Ident) -> Ident {
    let text = name.to_string();
    let cannot_be_raw = ["_", "self", "Self", "super", "crate"].contains(&text.as_str());
    if cannot_be_raw || syn::parse_str::<Ident>(&text).is_ok() {
        name
    } else {
        Ident::new_raw(&text, name.span())
    }
}

fn has(fields: &Fields, member: &Member) -> bool {
    fields.members().any(|field| name(&field) == name(member))
}

fn name(member: &Member) -> String {
    match member {
        Member::Named(name) => name.unraw().to_string(),
        Member::Unnamed(index) => index.index.to_string(),
    }
}
