//! Parses and checks the option `subject` of a handler, which can have NATS wildcards.

use syn::parse::ParseStream;

use crate::options;

/// The longest filter in bytes.
const MAX_BYTES: usize = 200;

pub(super) fn parse(input: ParseStream<'_>) -> syn::Result<String> {
    let literal = options::string(input)?;
    let filter = literal.value();
    match mistake(&filter) {
        None => Ok(filter),
        Some(why) => Err(syn::Error::new(
            literal.span(),
            format!("this subject is not allowed: {why}"),
        )),
    }
}

fn mistake(filter: &str) -> Option<&'static str> {
    let tokens = || filter.split('.');
    Some(if tokens().any(str::is_empty) {
        "it is empty, has two dots in a row, or begins or ends with a dot"
    } else if filter.len() > MAX_BYTES {
        "it is longer than 200 bytes"
    } else if !filter.bytes().all(|byte| byte.is_ascii_graphic()) {
        "use printable ASCII characters without spaces"
    } else if filter.starts_with('$') || filter.starts_with("_INBOX") {
        "subjects that begin with `$` or `_INBOX` are reserved by NATS"
    } else if filter.contains(['{', '}']) {
        "a handler's subject has no fields: write `*` for any one token"
    } else if tokens().any(|token| token.len() > 1 && token.contains(['*', '>'])) {
        "a wildcard stands for whole tokens, as in `shop.*.placed` or `shop.>`"
    } else if tokens().rev().skip(1).any(|token| token == ">") {
        "`>` must be the last token"
    } else {
        return None;
    })
}
