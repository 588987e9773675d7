//! Checks an event's subject and type name, and the shape of its Rust type.

use syn::{Data, DeriveInput, Field, Fields, Type};

use crate::{ctxt::Ctxt, tokens};

/// The longest subject and type in bytes.
const MAX_BYTES: usize = 200;

/// Checks a subject. The caller has replaced each `{field}` in it by a placeholder text.
pub(crate) fn subject(text: &str) -> Result<(), String> {
    let refuse = |why: &str| Err(format!("this subject is not allowed: {why}"));
    if text.is_empty() {
        return refuse("it is empty");
    }
    if text.starts_with('$') || text.starts_with("_INBOX") {
        return refuse("subjects that begin with `$` or `_INBOX` are reserved by NATS");
    }
    if text.contains(['*', '>']) {
        return refuse(
            "`*` and `>` are wildcards, and an event is published on one subject: name a field, as in `{tenant}`",
        );
    }
    printable(text).or_else(|why| refuse(&why))?;
    if text.split('.').any(str::is_empty) {
        return refuse("it has two dots in a row, or begins or ends with a dot");
    }
    Ok(())
}

/// Checks the subject on which the dead letters of an event are announced.
pub(crate) fn dead_subject(text: &str) -> Result<(), String> {
    if text.contains(['{', '}', '*', '>']) {
        return Err("`dead_subject` has no fields and no wildcards: without this option, an announcement has the fields of its event's subject".to_owned());
    }
    subject(text)
}

/// Checks the stable name of an event.
pub(crate) fn event_type(text: &str) -> Result<(), String> {
    let refuse = |why: &str| Err(format!("this type is not allowed: {why}"));
    if text.is_empty() {
        return refuse("it is empty");
    }
    printable(text).or_else(|why| refuse(&why))
}

fn printable(text: &str) -> Result<(), String> {
    if text.contains(char::is_whitespace) {
        return Err("it contains a space".to_owned());
    }
    if let Some(c) = text.chars().find(|c| !c.is_ascii_graphic()) {
        return Err(format!(
            "`{}` is not a printable ASCII character",
            c.escape_default()
        ));
    }
    if text.len() > MAX_BYTES {
        return Err(format!(
            "it has {} bytes, and {MAX_BYTES} is the limit",
            text.len()
        ));
    }
    Ok(())
}

/// Checks that the type is a struct or an enum that borrows nothing, and is not generic. Returns `false` if no impl of the trait could
/// compile.
pub(crate) fn shape(input: &DeriveInput, ctxt: &Ctxt) -> bool {
    if let Data::Union(data) = &input.data {
        ctxt.error(data.union_token, "an event is a struct or an enum");
        return false;
    }
    let mut owned = true;
    for lifetime in input.generics.lifetimes() {
        ctxt.error(
            lifetime,
            "an event cannot borrow: use `String` instead of `&str`",
        );
        owned = false;
    }
    if owned && !input.generics.params.is_empty() {
        let message = "an event cannot be generic, because all its forms would have one subject, and a handler would take \
                       one for another: derive `IntegrationEvent` for one type per form, such as \
                       `struct PriceChanged(Changed<Price>);`, which has the same payload";
        ctxt.error(&input.generics.params, message);
        return false;
    }
    if owned {
        for field in fields(input).filter(|field| is_read_by_reference(field)) {
            ctxt.error(
                &field.ty,
                "an event cannot borrow: use `String` instead of `&str`",
            );
            owned = false;
        }
    }
    owned
}

/// Returns whether a field would be deserialised as a reference. A field with an attribute of serde does not count,
/// because the attribute can make a reference valid, as `#[serde(skip)]` does for a `&'static str`.
fn is_read_by_reference(field: &Field) -> bool {
    let reference = matches!(tokens::peel(&field.ty), Type::Reference(_));
    reference && !field.attrs.iter().any(|attr| attr.path().is_ident("serde"))
}

fn fields(input: &DeriveInput) -> impl Iterator<Item = &Field> {
    let groups: Vec<&Fields> = match &input.data {
        Data::Struct(data) => vec![&data.fields],
        Data::Enum(data) => data
            .variants
            .iter()
            .map(|variant| &variant.fields)
            .collect(),
        Data::Union(_) => Vec::new(),
    };
    groups.into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_what_nats_takes_as_one_subject() {
        for text in [
            "a",
            "shop.orders.placed",
            "shop.orders-v1_x.placed",
            "a.$x",
            "a._INBOX",
            &"a".repeat(200),
        ] {
            assert_eq!(subject(text), Ok(()), "{text:?}");
        }
    }

    #[test]
    fn refuses_what_nats_would_misread() {
        let long = "a".repeat(201);
        for (text, why) in [
            ("", "empty"),
            (".", "dots in a row"),
            ("a..b", "dots in a row"),
            (".a", "dots in a row"),
            ("a.", "dots in a row"),
            ("a b", "space"),
            ("a\tb", "space"),
            ("a\n", "space"),
            ("a\u{a0}b", "space"),
            ("a\u{7f}", "\\u{7f}"),
            ("a\0", "\\u{0}"),
            ("shop.größe", "\\u{f6}"),
            ("a.*", "wildcards"),
            ("a.>", "wildcards"),
            ("$JS.API", "reserved by NATS"),
            ("_INBOX.x", "reserved by NATS"),
            (&long, "201 bytes"),
        ] {
            let refused = subject(text);
            assert!(
                refused.as_ref().is_err_and(|error| error.contains(why)),
                "{text:?}: {refused:?}"
            );
        }
    }

    #[test]
    fn a_type_is_less_strict_than_a_subject() {
        for text in [
            "com.example.OrderPlaced",
            "orders/placed",
            "a..b",
            "urn:x:*",
        ] {
            assert_eq!(event_type(text), Ok(()), "{text:?}");
        }
        for text in ["", "order placed", "größe", "a\r\nb"] {
            assert!(event_type(text).is_err(), "{text:?}");
        }
    }
}
