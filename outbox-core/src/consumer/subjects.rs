//! This module computes the subjects that a consumer subscribes to, and refuses filters that a broker could not serve.

use crate::{
    handler::HandlerInfo,
    message::subject::{self, covers, overlaps},
};

/// Returns the subjects of `handlers`, narrowed to `filters`. An error says what to change.
pub(super) fn subscribed(
    handlers: &[&HandlerInfo],
    filters: Option<&[String]>,
) -> Result<Vec<String>, String> {
    if let Some((a, b)) = crossing(handlers, |handler| handler.subject) {
        return Err(format!(
            "the subjects `{}` of handler `{}` and `{}` of handler `{}` overlap, and neither includes the other: \
             change one, or give the handlers different consumers",
            a.subject, a.name, b.subject, b.name
        ));
    }
    let declared = subject::union(handlers.iter().map(|handler| handler.subject));
    let Some(filters) = filters else {
        return Ok(declared);
    };
    let mut narrowed = Vec::new();
    for filter in filters {
        if !subject::is_filter(filter) {
            return Err(format!(
                "{filter:?} in `subjects` is not a filter: write tokens of printable ASCII between dots, with `*` or \
                 a last `>` as wildcards"
            ));
        }
        let matched = Vec::from_iter(
            declared
                .iter()
                .filter(|declared| overlaps(declared, filter)),
        );
        if matched.is_empty() {
            return Err(format!(
                "`{filter}` in `subjects` matches none of its handlers' subjects {declared:?}: correct or remove it"
            ));
        }
        narrowed.extend(
            matched
                .into_iter()
                .map(|declared| subject::intersection(declared, filter)),
        );
    }
    if let Some(idle) = handlers.iter().find(|handler| {
        !filters
            .iter()
            .any(|filter| overlaps(filter, handler.subject))
    }) {
        return Err(format!(
            "handler `{}` would get no message: add a filter for `{}` to `subjects`",
            idle.name, idle.subject
        ));
    }
    let narrowed = subject::union(narrowed.iter().map(String::as_str));
    match crossing(&narrowed, String::as_str) {
        Some((a, b)) => Err(format!(
            "`subjects` selects `{a}` and `{b}`, which overlap, and neither includes the other: change one filter"
        )),
        None => Ok(narrowed),
    }
}

/// Finds two items whose filters overlap, while neither includes the other. NATS refuses such filters in one durable
/// consumer.
fn crossing<T>(items: &[T], filter: fn(&T) -> &str) -> Option<(&T, &T)> {
    let mut pairs = items.iter().flat_map(|a| items.iter().map(move |b| (a, b)));
    pairs.find(|(a, b)| overlap_in_part(filter(a), filter(b)))
}

fn overlap_in_part(a: &str, b: &str) -> bool {
    overlaps(a, b) && !covers(a, b) && !covers(b, a)
}
