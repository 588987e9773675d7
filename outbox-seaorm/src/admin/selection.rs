//! Defines the ids and filters that select the messages of a listing or of an action.

use std::{fmt, str::FromStr, time::SystemTime};

use outbox_core::{broker::DeadLetterId, internal::rough, serde_time};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::job::MessageState;

/// Any id that the command or the dashboard shows for a message.
///
/// ```
/// # extern crate outbox_seaorm as outbox;
/// use outbox::admin::MessageRef;
///
/// let uuid = "01a2539e-1b9b-719f-b4ee-1e406ea84ca8";
/// for text in ["outbox:17", "consumer:42", uuid, &format!("shipping:{uuid}")] {
///     assert_eq!(text.parse::<MessageRef>().unwrap().to_string(), text);
/// }
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
#[non_exhaustive]
pub enum MessageRef {
    /// A dead letter or a held event. After a discard, the id names the discarded message.
    Stored(DeadLetterId),
    /// A message by its own id.
    Message {
        /// The consumer whose copy of the message is meant. `None` means the copy of each consumer, and the event in
        /// the outbox.
        consumer: Option<String>,
        /// The message's id.
        id: Uuid,
    },
}

impl MessageRef {
    /// Returns `true` if `self` refers to a certain message. `own` is the id of that message's row, such as
    /// `consumer:42`. `message` is its UUID, and `consumer` is its consumer.
    pub(super) fn names(&self, own: &Self, message: Option<Uuid>, consumer: Option<&str>) -> bool {
        match self {
            Self::Stored(_) => self == own,
            Self::Message { consumer: only, id } => {
                message == Some(*id) && only.as_deref().is_none_or(|only| consumer == Some(only))
            }
        }
    }
}

impl From<DeadLetterId> for MessageRef {
    fn from(id: DeadLetterId) -> Self {
        Self::Stored(id)
    }
}

impl From<Uuid> for MessageRef {
    fn from(id: Uuid) -> Self {
        Self::Message { consumer: None, id }
    }
}

impl fmt::Display for MessageRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stored(id) => id.fmt(f),
            Self::Message { consumer: None, id } => id.fmt(f),
            Self::Message {
                consumer: Some(consumer),
                id,
            } => write!(f, "{consumer}:{id}"),
        }
    }
}

/// The text is not the id of a message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not the id of a message; ids look like `outbox:17`, `consumer:42`, a UUID, or `shipping:UUID`"
)]
pub struct InvalidMessageRef(String);

impl FromStr for MessageRef {
    type Err = InvalidMessageRef;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Ok(id) = text.parse() {
            return Ok(Self::Stored(id));
        }
        let (consumer, id) = match text.split_once(':') {
            Some((consumer, id)) => (Some(consumer.to_owned()), id),
            None => (None, text),
        };
        let is_name = consumer
            .as_deref()
            .is_none_or(|name| outbox_core::internal::check_name(name).is_ok());
        match id.parse() {
            Ok(id) if is_name => Ok(Self::Message { consumer, id }),
            _ => Err(InvalidMessageRef(text.chars().take(110).collect())),
        }
    }
}

impl From<MessageRef> for String {
    fn from(id: MessageRef) -> Self {
        id.to_string()
    }
}

impl TryFrom<String> for MessageRef {
    type Error = InvalidMessageRef;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

/// Conditions for messages. The default matches all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct MessageFilter {
    /// Only messages of this consumer, and no events of the outbox.
    pub consumer: Option<String>,
    /// Only dead letters with this [cause](super::DeadLetterCause::id).
    pub cause: Option<String>,
    /// Only dead letters that the [replay](super::Replay) with this id has planned.
    pub replay: Option<i64>,
    /// Only events with this stable name.
    pub event_type: Option<String>,
    /// Only messages with exactly this ordering key.
    pub key: Option<String>,
    /// Only messages whose subject matches this one, which can have the wildcards `*` and `>`.
    pub subject: Option<String>,
    /// Only messages of this [tenant](outbox_core::Envelope::tenant).
    pub tenant: Option<String>,
    /// Lets an action select [`key`](Self::key) in all tenants. Two tenants can use one key, so an action is otherwise refused if
    /// its filter has a key and no tenant, and finds a message with a tenant.
    pub all_tenants: bool,
    /// Lets a search read the subjects and headers of retrying and running messages.
    #[serde(skip)]
    pub(super) wants_headers: bool,
    /// Only messages in this state. That narrows [`Action::Cancel`](super::Action::Cancel), which applies to several states.
    pub state: Option<MessageState>,
    /// Only messages whose error, ordering key or timer name contains this text.
    pub text: Option<String>,
    /// Only messages that have entered their current state, such as dead or retrying, at or after this time.
    #[serde(with = "serde_time")]
    pub since: Option<SystemTime>,
    /// Only messages that have entered their current state, such as dead or retrying, at or before this time.
    #[serde(with = "serde_time")]
    pub until: Option<SystemTime>,
    /// For paging through dead letters and scheduled events: only those after this id.
    pub after: Option<DeadLetterId>,
    /// The most messages that a listing returns. 0 means 100. Plans and causes have no limit.
    pub limit: u32,
}

impl MessageFilter {
    /// Returns the hash by which rows name the filter's tenant.
    pub(super) fn tenant_id(&self) -> Option<Uuid> {
        self.tenant.as_deref().map(outbox_core::tenant::id)
    }

    /// Creates a filter for the messages of one consumer. To narrow the filter further, set its fields.
    pub fn for_consumer(name: impl Into<String>) -> Self {
        Self {
            consumer: Some(name.into()),
            ..Self::default()
        }
    }

    pub(super) const fn limit(&self) -> usize {
        match self.limit {
            0 => 100,
            limit => limit as usize,
        }
    }

    /// Returns `true` if the filter has a condition that is applied in memory, so that a search must read more messages
    /// than it lists.
    pub(super) fn is_narrow(&self) -> bool {
        let texts = [&self.event_type, &self.key, &self.text];
        texts.iter().any(|text| text.is_some())
            || self.needs_headers()
            || self.since.or(self.until).is_some()
    }

    /// Returns `true` if the filter has a condition that the attempt log and the heartbeats cannot answer.
    pub(super) const fn needs_headers(&self) -> bool {
        self.subject.is_some() || self.tenant.is_some() || self.wants_headers
    }

    /// Describes the conditions in words that can follow a noun, such as ` of shipping with cause 1234abcd`.
    pub(super) fn conditions(&self) -> String {
        let conditions = [
            (" of ", &self.consumer),
            (" with cause ", &self.cause),
            (" of type ", &self.event_type),
            (" with key ", &self.key),
            (" on subject ", &self.subject),
            (" of tenant ", &self.tenant),
            (" that contain ", &self.text),
        ];
        let words =
            |(words, value): (&str, &Option<String>)| Some(format!("{words}{}", value.as_ref()?));
        let mut text: String = conditions.into_iter().filter_map(words).collect();
        text.extend(self.all_tenants.then_some(" in all tenants"));
        text.extend(self.replay.map(|id| format!(" of replay {id}")));
        text.extend(self.since.map(|since| {
            format!(
                " of the last {}",
                rough(since.elapsed().unwrap_or_default())
            )
        }));
        text
    }
}

/// The messages of an [`Action`](super::Action).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
#[expect(
    clippy::large_enum_variant,
    reason = "a box would make each caller's pattern harder to write"
)]
pub enum Selection {
    /// The messages with these ids.
    Ids(Vec<MessageRef>),
    /// All messages that match.
    Matching(MessageFilter),
}

impl From<MessageFilter> for Selection {
    fn from(filter: MessageFilter) -> Self {
        Self::Matching(filter)
    }
}

impl From<MessageRef> for Selection {
    fn from(id: MessageRef) -> Self {
        Self::Ids(vec![id])
    }
}

impl From<DeadLetterId> for Selection {
    fn from(id: DeadLetterId) -> Self {
        MessageRef::from(id).into()
    }
}
