//! The subjects that a consumer subscribes to.

use crate::{
    handler::HandlerInfo,
    message::subject::{self, covers, overlaps},
};

/// The subjects of `handlers`, narrowed to `filters`. An error says what to change.
pub(super) fn subscribed(
    handlers: &[&HandlerInfo],
    filters: Option<&[String]>,
) -> Result<Vec<String>, String> {
    if let Some((a, b)) = crossing(handlers, |it| it.subject) {
        return Err(format!(
            "the subjects `{}` of handler `{}` and `{}` of handler `{}` overlap, and neither includes the other: \
             change one, or give the handlers different consumers",
            a.subject, a.name, b.subject, b.name
        ));
    }
    let declared = subject::union(handlers.iter().map(|it| it.subject));
    let Some(filters) = filters else {
        return Ok(declared);
    };
    let mut narrowed = Vec::new();
    for filter in filters {
        if !subject::is_filter(filter) {
            return Err(format!(
                "{filter:?} in `subjects` is not a filter: write tokens of printable ASCII between dots, with `*` or a last `>` as wildcards"
            ));
        }
        let matched = Vec::from_iter(declared.iter().filter(|it| overlaps(it, filter)));
        if matched.is_empty() {
            return Err(format!(
                "`{filter}` in `subjects` matches none of its handlers' subjects {declared:?}: correct or remove it"
            ));
        }
        narrowed.extend(
            matched
                .into_iter()
                .map(|it| subject::intersection(it, filter)),
        );
    }
    if let Some(idle) = handlers
        .iter()
        .find(|it| !filters.iter().any(|filter| overlaps(filter, it.subject)))
    {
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

/// Two items whose filters overlap in part. NATS refuses such filters in one durable consumer.
fn crossing<T>(items: &[T], filter: fn(&T) -> &str) -> Option<(&T, &T)> {
    let mut pairs = items.iter().flat_map(|a| items.iter().map(move |b| (a, b)));
    pairs.find(|(a, b)| {
        let (a, b) = (filter(a), filter(b));
        overlaps(a, b) && !covers(a, b) && !covers(b, a)
    })
}
