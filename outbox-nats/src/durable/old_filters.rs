//! Widens filters to work around a bug of servers before 2.13.
//!
//! If a durable has several filters, these servers can skip messages. Two filters are safe only if both have a literal
//! token, not a wildcard, at the first position where they differ. For example, the servers skip messages of `a.b` if
//! the durable also has `a.*.c` or `a.b.c` (nats-server issues 6824, 7336 and 7713). A widened filter, here `a.>`,
//! avoids the bug, but also matches subjects that no handler wants.

use super::disjoint::disjoint;

/// Two filters with which an older server skips messages.
pub(crate) struct FilterConflict<'a> {
    /// The filter whose messages the server can skip.
    pub(crate) skipped: &'a str,
    /// The other filter of the durable, whose presence makes the server skip those messages.
    pub(crate) cause: &'a str,
    /// A wider replacement for `skipped` that avoids the conflict.
    wider: String,
}

/// Returns filters that match every subject that `filters` match, and with which an older server skips no message.
pub(super) fn for_old_server(filters: &[String]) -> Vec<String> {
    let mut filters = disjoint(filters);
    while let Some(FilterConflict { wider, .. }) = conflict(&filters) {
        filters = disjoint(filters.iter().chain([&wider]));
    }
    filters
}

/// Finds two filters with which an older server can skip messages.
pub(crate) fn conflict(filters: &[String]) -> Option<FilterConflict<'_>> {
    for skipped in filters {
        for cause in filters {
            if let Some(wider) = widen(skipped, cause) {
                return Some(FilterConflict {
                    skipped,
                    cause,
                    wider,
                });
            }
        }
    }
    None
}

/// Returns a replacement for the filter `one` that matches more subjects, and avoids the bug of older servers. Returns
/// `None` if these servers deliver all messages of `one` although the durable also has the filter `other`.
fn widen(one: &str, other: &str) -> Option<String> {
    let mut tokens: Vec<_> = one.split('.').collect();
    let other: Vec<_> = other.split('.').collect();
    let is_shorter = tokens.len() < other.len();
    match tokens
        .iter_mut()
        .zip(other)
        .find(|(own, other)| **own != *other)
    {
        Some((token, "*")) if *token != ">" => *token = "*",
        None if is_shorter => *tokens.last_mut()? = ">",
        _ => return None,
    }
    Some(tokens.join("."))
}
