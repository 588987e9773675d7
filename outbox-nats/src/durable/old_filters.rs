//! Filters that older servers get right.
//!
//! With several filters, these servers skip messages unless each two filters first differ in two literal tokens. They skip `a.b`
//! beside `a.*.c` or `a.b.c` (nats-server issues 6824, 7336 and 7713).

use super::disjoint::disjoint;

/// Filters that match all that `filters` match, and of which an older server skips no message.
pub(super) fn for_old_server(filters: &[String]) -> Vec<String> {
    let mut filters = disjoint(filters);
    while let Some((_, _, wider)) = conflict(&filters) {
        filters = disjoint(filters.iter().chain([&wider]));
    }
    filters
}

/// A filter whose messages an older server can skip, the filter that causes this, and a wider filter for the first one.
pub(crate) fn conflict(filters: &[String]) -> Option<(&str, &str, String)> {
    filters.iter().find_map(|one| {
        filters
            .iter()
            .find_map(|other| Some((one.as_str(), other.as_str(), widen(one, other)?)))
    })
}

fn widen(one: &str, other: &str) -> Option<String> {
    let (mut tokens, other): (Vec<_>, Vec<_>) =
        (one.split('.').collect(), other.split('.').collect());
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
