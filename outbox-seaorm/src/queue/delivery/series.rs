//! Decides which messages can replace each other with `latest_per_key`. Such messages are a *series*.
//!
//! A message that is replaced by mistake is lost without a report. A message that is not replaced costs only a run. So each
//! difference that can mean another job separates two series.
//!
//! A claim keeps the hash of the build that has created the claim. The hashes of the two kinds of [`Replace`] differ, so a claim
//! of the other kind belongs to no series of this build, and runs.

use outbox_core::{
    broker::{KeyLimit, Replace, WireMessage},
    wire,
};
use uuid::Uuid;

/// With [`Replace::AnyPayload`], the largest payload of a message without a key that is compared, in bytes.
pub(super) const MAX_COMPARED_PAYLOAD: usize = 1024;
/// These headers differ per message, and say nothing about its job.
const TRACE_HEADERS: [&str; 2] = ["traceparent", "tracestate"];

/// Returns the hash that is equal for the messages of a series, or `None` if the message is never replaced. `payload` is
/// `None` if it was not read.
pub(super) fn hash(
    message: &WireMessage,
    payload: Option<&[u8]>,
    limit: Option<&KeyLimit>,
) -> Option<i64> {
    // The subject is the default key of a message that is no CloudEvent.
    let key = wire::ordering_key(message).ok().flatten();
    let key = key.filter(|key| *key != message.subject);
    let version = wire::event_version(message).unwrap_or_default();
    let event_type = wire::event_type(message);
    // The chain has the key, too, but an attacker can find collisions of the chain's hash.
    let mut identity = format!(
        "{}\0{event_type}\0{version}\0{}",
        message.subject,
        key.as_deref().unwrap_or_default()
    )
    .into_bytes();

    // Two tenants can use the same key. The tenant is then in the subject, or in a header.
    let headers = wire::own_headers(message);
    let headers = headers
        .iter()
        .map(|(name, value)| (name.to_ascii_lowercase(), value))
        .filter(|(name, _)| !TRACE_HEADERS.contains(&name.as_str()));
    let mut headers = Vec::from_iter(headers);
    headers.sort();
    for (name, value) in headers {
        identity.extend(format!("\0{name}: {value}").bytes());
    }

    if matches!(limit, Some(KeyLimit::Latest(Replace::EqualPayload))) {
        identity.extend(b"\0\0");
        identity.extend(payload?);
    } else if key.is_none() {
        // Without a key, only the payload tells what the job concerns.
        identity.extend(b"\0\0");
        identity.extend(payload.filter(|payload| payload.len() <= MAX_COMPARED_PAYLOAD)?);
    }
    let (hash, _) = Uuid::new_v5(&Uuid::NAMESPACE_OID, &identity).as_u64_pair();
    Some(hash.cast_signed())
}
