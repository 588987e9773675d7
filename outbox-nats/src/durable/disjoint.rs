//! Filters that one durable can have together. The server refuses two filters that match a common subject.

use outbox_core::subject::{overlaps, union};

/// Filters that match all that `filters` match, and do not overlap. They match more only if two of `filters` overlap in part, as
/// those of two builds can during a deploy.
pub(super) fn disjoint<'a>(filters: impl IntoIterator<Item = &'a String>) -> Vec<String> {
    let mut done: Vec<String> = Vec::new();
    for filter in filters {
        let mut filter = filter.clone();
        while let Some(place) = done.iter().position(|other| overlaps(other, &filter)) {
            filter = widen(&done.swap_remove(place), &filter);
        }
        done.push(filter);
    }
    union(done.iter().map(String::as_str))
}

/// The narrowest filter that includes two overlapping ones.
fn widen(one: &str, other: &str) -> String {
    let token = |pair| match pair {
        (">", _) | (_, ">") => ">",
        (one, other) if one == other => one,
        _ => "*",
    };
    let tokens: Vec<_> = one.split('.').zip(other.split('.')).map(token).collect();
    tokens.join(".")
}
