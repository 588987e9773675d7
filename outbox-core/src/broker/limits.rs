//! This module describes the limits that a consumer's queue in the database enforces across processes.

use std::sync::Arc;

use crate::message::{route::Routes, wire, wire_message::WireMessage};

/// The limits of a consumer that hold for all its processes together. The default value has no limits.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct ConsumerLimits {
    /// The limit for the messages of one key or tenant.
    pub key_limit: Option<KeyLimit>,
    /// The most messages of the consumer that run at the same time.
    pub global_concurrency: Option<u32>,
    /// Whether the consumer has a rate limit. Its subscription must then fetch no more than a pull asks for.
    pub has_rate_limit: bool,
}

/// How the messages of a consumer are delivered. In each mode except `Plain`, a message can wait for other messages,
/// so all messages pass the consumer's queue in the database, with any broker.
///
/// A running message takes one *slot* of each limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeliveryMode {
    /// No message waits for another one.
    Plain,
    /// A message waits for a slot of `global_concurrency`.
    GlobalLimit,
    /// A message waits for the earlier messages of its key.
    Ordered,
    /// A message waits for the earlier messages of its key, and then for a slot of `global_concurrency`.
    OrderedWithGlobalLimit,
    /// A message waits for a slot of its [`KeyLimit`], and for one of `global_concurrency` if that is set.
    KeyLimit,
}

/// Which older messages of its key a message replaces, with [`latest_per_key`](crate::Consumer::latest_per_key).
///
/// A replaced message never runs, so neither choice is a default.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Replace {
    /// Only messages with the same bytes as their payload replace each other. Choose this if the payload has only ids.
    EqualPayload,
    /// The payloads can differ. Choose this only if the key alone says what the job concerns, also across tenants.
    AnyPayload,
}

/// A limit for the messages that share an ordering key or a tenant. It promises no order.
#[derive(Debug, Clone)]
pub enum KeyLimit {
    /// One message of a key runs at a time, and replaces the older messages of its key and type.
    Latest(Replace),
    /// This many messages of a key run at a time.
    PerKey(u32),
    /// This many messages of a tenant run at a time.
    PerTenant(u32, TenantReader),
}

impl KeyLimit {
    /// Returns how many messages of one key or tenant can run at the same time.
    #[must_use]
    pub const fn slots(&self) -> u32 {
        match self {
            Self::Latest(_) => 1,
            Self::PerKey(slots) | Self::PerTenant(slots, _) => *slots,
        }
    }
}

/// Finds the tenant in the messages of one consumer.
#[derive(Debug, Clone)]
pub struct TenantReader {
    pub(crate) name: Arc<str>,
    /// For each handler, the index of the subject's token that has the tenant.
    pub(crate) tokens: Routes<Option<usize>>,
}

impl TenantReader {
    /// Returns the tenant of a message. The result is empty if the message names no tenant.
    #[must_use]
    pub fn read<'a>(&self, message: &'a WireMessage) -> &'a str {
        let token = self
            .tokens
            .find(&wire::event_type(message), &message.subject);
        wire::tenant(
            &message.subject,
            token.copied().flatten(),
            &message.headers,
            &self.name,
        )
        .unwrap_or_default()
    }
}
