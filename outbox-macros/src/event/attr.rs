//! Parses `#[event(..)]`.

use syn::{
    Attribute, Data, DeriveInput, LitBool, LitStr, Meta, Type,
    parse::{ParseStream, Parser},
};

use super::{check, field::Field, subject::Subject};
use crate::{
    ctxt::Ctxt,
    options::{self, Options},
    root::Root,
    symbol::{
        CODEC, DEAD_SUBJECT, EVENT, EVENT_OPTIONS, KEY, LOSSY, MAY_GO_UNREAD, REPLY, SUBJECT, TYPE,
        UPCAST_FROM, VERSION,
    },
};

/// The checked options of `#[event(..)]`. An option with a mistake has its default value.
pub(crate) struct EventAttr {
    pub(crate) subject: Subject,
    /// The value of `type = ..`. The default is the subject without its `{field}` parts.
    pub(crate) event_type: Option<String>,
    /// The value of `version = ..`. The default is 1.
    pub(crate) version: Option<u16>,
    pub(crate) key: Option<Field>,
    /// The value of `codec = ..`. The default is JSON.
    pub(crate) codec: Option<Type>,
    pub(crate) upcast_from: Option<Type>,
    pub(crate) reply: Option<Type>,
    pub(crate) dead_subject: Option<String>,
    pub(crate) may_go_unread: Option<LitBool>,
    pub(crate) lossy: Option<LitBool>,
    pub(crate) root: Root,
}

impl EventAttr {
    /// Reads all `#[event(..)]` of the type as if they were one.
    pub(crate) fn read(input: &DeriveInput, root: Root, ctxt: &Ctxt) -> Self {
        let mut this = Self {
            subject: Subject::default(),
            event_type: None,
            version: None,
            key: None,
            codec: None,
            upcast_from: None,
            reply: None,
            dead_subject: None,
            may_go_unread: None,
            lossy: None,
            root,
        };
        let mut options = Options::new(EVENT_OPTIONS);
        let mut first_attribute = None;
        for attr in input
            .attrs
            .iter()
            .filter(|attr| attr.path().is_ident(EVENT))
        {
            first_attribute.get_or_insert(attr.path());
            let Meta::List(list) = &attr.meta else {
                ctxt.error(attr, "expected `#[event(subject = \"..\")]`");
                continue;
            };
            let parser = |stream: ParseStream<'_>| {
                options.parse(stream, ctxt, |name, stream| this.set(name, stream));
                Ok(())
            };
            ctxt.ok(parser.parse2(list.tokens.clone()));
        }
        // After another error, the user may have written a subject that is misspelt or invalid. An error about a
        // missing subject would then mislead.
        if this.subject.is_empty() && ctxt.is_clean() {
            let message = "an event needs a subject: `#[event(subject = \"..\")]`";
            match first_attribute {
                Some(path) => ctxt.error(path, message),
                None => ctxt.error(&input.ident, message),
            }
        }
        refuse_inside(input, ctxt);
        this
    }

    fn set(&mut self, name: &str, input: ParseStream<'_>) -> syn::Result<()> {
        match name {
            SUBJECT => self.subject = Subject::parse(&options::string(input)?)?,
            TYPE => self.event_type = Some(checked(&options::string(input)?, check::event_type)?),
            VERSION => self.version = Some(options::positive(input)?),
            KEY => self.key = Some(input.parse()?),
            CODEC => self.codec = Some(input.parse()?),
            UPCAST_FROM => self.upcast_from = Some(input.parse()?),
            REPLY => self.reply = Some(input.parse()?),
            DEAD_SUBJECT => {
                self.dead_subject = Some(checked(&options::string(input)?, check::dead_subject)?)
            }
            MAY_GO_UNREAD => self.may_go_unread = Some(input.parse()?),
            LOSSY => self.lossy = Some(input.parse()?),
            _ => self.root.read_path(input)?,
        }
        Ok(())
    }

    /// Returns the event's type, which is its stable name in messages.
    pub(crate) fn event_type(&self) -> String {
        let given = self.event_type.clone();
        given.unwrap_or_else(|| self.subject.fixed_text())
    }

    /// Returns the version of the payload.
    pub(crate) fn version(&self) -> u16 {
        self.version.unwrap_or(1)
    }
}

fn checked(literal: &LitStr, rule: fn(&str) -> Result<(), String>) -> syn::Result<String> {
    let value = literal.value();
    match rule(&value) {
        Ok(()) => Ok(value),
        Err(why) => Err(syn::Error::new(literal.span(), why)),
    }
}

/// Refuses `#[event]` on variants and fields.
fn refuse_inside(input: &DeriveInput, ctxt: &Ctxt) {
    let refuse = |attrs: &[Attribute], what: &str| {
        for attr in attrs.iter().filter(|attr| attr.path().is_ident(EVENT)) {
            ctxt.error(
                attr,
                format!("`#[event(..)]` belongs on the type, not on {what}"),
            );
        }
    };
    match &input.data {
        Data::Struct(data) => {
            data.fields
                .iter()
                .for_each(|field| refuse(&field.attrs, "a field: name it with `key = ..`"));
        }
        Data::Enum(data) => {
            for variant in &data.variants {
                refuse(&variant.attrs, "a variant: all variants share one subject");
                variant
                    .fields
                    .iter()
                    .for_each(|field| refuse(&field.attrs, "a field: name it with `key = ..`"));
            }
        }
        Data::Union(_) => {}
    }
}
