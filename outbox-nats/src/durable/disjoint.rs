//! Merges overlapping filters, because the server refuses a durable with two filters that match a common subject.

use outbox_core::subject::{overlaps, union};

/// Returns filters that do not overlap, and match every subject that `filters` match. They match additional subjects
/// only if two of `filters` overlap in part, as `a.*` and `*.b` do. That can happen during a deploy, when a durable has
/// the filters of two versions of the service.
pub(super) fn disjoint<'a>(filters: impl IntoIterator<Item = &'a String>) -> Vec<String> {
    let mut done: Vec<String> = Vec::new();
    for filter in filters {
        let mut filter = filter.clone();
        while let Some(index) = done.iter().position(|other| overlaps(other, &filter)) {
            filter = widen(&done.swap_remove(index), &filter);
        }
        done.push(filter);
    }
    union(done.iter().map(String::as_str))
}

/// Returns the narrowest filter that includes two overlapping filters.
fn widen(one: &str, other: &str) -> String {
    let token = |pair| match pair {
        (">", _) | (_, ">") => ">",
        (one, other) if one == other => one,
        _ => "*",
    };
    let tokens: Vec<_> = one.split('.').zip(other.split('.')).map(token).collect();
    tokens.join(".")
}
