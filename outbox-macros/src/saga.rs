//! Implements `#[derive(SagaState)]`.

use proc_macro2::TokenStream;
use quote::quote;
use syn::{
    Data, DeriveInput, Fields, LitBool, Meta,
    parse::{ParseStream, Parser},
};

use crate::{
    ctxt::Ctxt,
    options::{self, Options},
    root::Root,
    symbol::{IGNORE_SUBJECT_FIELDS, LOSSY, NAME, RENAMED_FROM, SAGA, SAGA_OPTIONS},
};

/// The checked options of `#[saga(..)]`.
struct SagaAttr {
    /// This is empty after a mistake.
    name: String,
    renamed_from: Option<String>,
    ignore_subject_fields: Option<LitBool>,
    lossy: Option<LitBool>,
    root: Root,
}

/// Expands the derive: `compile_error!`s and an impl. There is an impl even after an error, so that the saga's handlers
/// do not report the same mistake again.
pub(crate) fn derive(input: TokenStream, root: Root) -> TokenStream {
    let input: DeriveInput = match syn::parse2(input) {
        Ok(input) => input,
        Err(error) => return error.to_compile_error(),
    };
    let ctxt = Ctxt::new();
    let SagaAttr {
        name,
        renamed_from,
        ignore_subject_fields,
        lossy,
        root,
    } = SagaAttr::read(&input, root, &ctxt);
    if let Err(error) = root.check(SAGA) {
        return error.to_compile_error();
    }
    check_shape(&input, &ctxt);
    let mut tokens = ctxt.into_compile_errors();
    if input.generics.params.is_empty() {
        let private = root.private();
        let ty = &input.ident;
        let ignores_fields = ignore_subject_fields.iter();
        let lossy = lossy.iter();
        let renamed_from = renamed_from.iter();
        tokens.extend(quote! {
            #[automatically_derived]
            impl #private::SagaState for #ty {
                const NAME: &'static #private::str = #name;
                #(const RENAMED_FROM: #private::Option<&'static #private::str> = #private::Some(#renamed_from);)*
                #(const IGNORE_SUBJECT_FIELDS: #private::bool = #ignores_fields;)*
                #(const LOSSY: #private::bool = #lossy;)*
            }
        });
    }
    tokens
}

impl SagaAttr {
    fn read(input: &DeriveInput, root: Root, ctxt: &Ctxt) -> Self {
        let mut this = Self {
            name: String::new(),
            renamed_from: None,
            ignore_subject_fields: None,
            lossy: None,
            root,
        };
        let mut options = Options::new(SAGA_OPTIONS);
        for attr in input.attrs.iter().filter(|attr| attr.path().is_ident(SAGA)) {
            let Meta::List(list) = &attr.meta else {
                ctxt.error(attr, "expected `#[saga(name = \"..\")]`");
                continue;
            };
            let parser = |stream: ParseStream<'_>| {
                options.parse(stream, ctxt, |option, stream| this.set(option, stream));
                Ok(())
            };
            ctxt.ok(parser.parse2(list.tokens.clone()));
        }
        if this.name.is_empty() && ctxt.is_clean() {
            let message = "a saga needs a name, under which the database keeps it: add `#[saga(name = \"..\")]`";
            ctxt.error(&input.ident, message);
        }
        this
    }

    fn set(&mut self, option: &str, input: ParseStream<'_>) -> syn::Result<()> {
        match option {
            NAME => self.name = options::name(input, "saga")?,
            RENAMED_FROM => self.renamed_from = Some(options::name(input, "saga")?),
            IGNORE_SUBJECT_FIELDS => self.ignore_subject_fields = Some(input.parse()?),
            LOSSY => self.lossy = Some(input.parse()?),
            _ => self.root.read_path(input)?,
        }
        Ok(())
    }
}

/// Checks that the type is a struct with named fields. Only such a state can gain fields in a later deploy.
fn check_shape(input: &DeriveInput, ctxt: &Ctxt) {
    let has_named_fields =
        matches!(&input.data, Data::Struct(data) if matches!(data.fields, Fields::Named(_)));
    if !has_named_fields {
        let message = "the state of a saga is a struct with named fields, so that it can gain fields: write \
                       `struct Name { .. }`, and put an enum into a field";
        ctxt.error(&input.ident, message);
    }
    if !input.generics.params.is_empty() {
        let message = "the state of a saga cannot be generic or borrow, because one name stands for one type: remove \
                       the parameters";
        ctxt.error(&input.generics.params, message);
    }
}
