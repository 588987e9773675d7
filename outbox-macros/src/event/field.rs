//! A value of an event, for its key or its subject: `field`, `a.b`, `method()`.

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

/// Where a value is taken from.
pub(crate) struct Field {
    /// The fields, from the outermost.
    fields: Vec<Member>,
    /// The method that is called on what the fields lead to.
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
    /// Reads `0`, or the `0.1` that arrives as one literal.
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

    /// The expression that passes the value to `convert`, as a reference. `None` if the type has no such field, which `ctxt`
    /// is told.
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
                    let (variant, field) = (&variant.ident, name(first));
                    let message = format!(
                        "the variant `{variant}` has no field `{field}` to take {what} from: add it, or use a method (`{method}`)"
                    );
                    ctxt.error(variant, message);
                    complete = false;
                }
                complete.then(|| {
                    let value = Ident::new("value", self.span());
                    // Already a reference, as long as nothing is taken from it.
                    let borrow = !rest.is_empty() || self.method.is_some();
                    let taken = convert(self.take(&quote!(#value), rest, borrow));
                    let arms = data.variants.iter().map(|variant| {
                        let name = &variant.ident;
                        quote!(Self::#name { #first: #value, .. } => #taken,)
                    });
                    if data.variants.is_empty() {
                        quote!(match *#this {})
                    } else {
                        quote!(match #this { #(#arms)* })
                    }
                })
            }
            (Data::Struct(data), [first, ..]) if !has(&data.fields, first) => {
                let known: Vec<String> = data.fields.members().map(|field| name(&field)).collect();
                let message = format!(
                    "`{}` has no field `{}` to take {what} from: {}",
                    input.ident,
                    name(first),
                    suggest::ending(&name(first), &known)
                );
                ctxt.error(first, message);
                None
            }
            (_, fields) => Some(convert(self.take(&quote!(#this), fields, true))),
        }
    }

    /// Takes the value from `from.fields`. All of it stands where the user named the value, so that a wrong type is reported
    /// there.
    fn take(&self, from: &TokenStream, fields: &[Member], borrow: bool) -> TokenStream {
        let span = self.span();
        let borrow = borrow.then(|| Token![&](span));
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

    /// The names of the fields and of the method, without `r#`.
    pub(crate) fn names(&self) -> Vec<String> {
        let method = self.method.iter().map(|it| it.unraw().to_string());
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

/// The words of errors about a missing field.
pub(crate) struct Purpose {
    /// The kind of the value.
    pub(crate) what: &'static str,
    /// How a method is named instead.
    pub(crate) method: &'static str,
}

/// A keyword becomes a raw identifier, so that `type` names the field `r#type`.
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
