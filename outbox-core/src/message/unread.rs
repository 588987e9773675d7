//! Decides which messages need a consumer.

use super::{request::IN_REPLY_TO, wire, wire_message::WireMessage};

/// The attribute of an announcement, and of an event with the option `may_go_unread`.
pub(crate) const MAY_GO_UNREAD: &str = "maygounread";

/// Returns the source of a message that is lost unless a consumer takes it. Returns `None` for a reply, and for a message
/// that may go unread.
#[must_use]
pub fn source_if_needed(message: &WireMessage) -> Option<&str> {
    let mut names = message
        .headers
        .iter()
        .map(|(name, _)| name.strip_prefix("ce-"));
    if names.any(|name| matches!(name, Some(MAY_GO_UNREAD | IN_REPLY_TO))) {
        return None;
    }
    let source = wire::header(message, wire::SOURCE).filter(|source| !source.is_empty());
    Some(source.unwrap_or("unknown"))
}
