//! Widens filters to work around a bug of servers before 2.13.
//!
//! With several filters, these servers skip messages unless the first difference between each two filters is a pair of
//! literal tokens. They skip `a.b` beside `a.*.c` or `a.b.c` (nats-server issues 6824, 7336 and 7713).

use super::disjoint::disjoint;

/// Two filters with which an older server skips messages.
pub(crate) struct FilterConflict<'a> {
    /// The filter whose messages the server can skip.
    pub(crate) skipped: &'a str,
    /// The filter beside which that happens.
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

/// Returns a wider form of the filter `one`, or `None` if an older server delivers its messages beside `other`.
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
