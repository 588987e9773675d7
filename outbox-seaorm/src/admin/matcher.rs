//! Applies a [`MessageFilter`] to messages of any kind.

use std::{
    collections::{BTreeMap, HashSet},
    time::SystemTime,
};

use outbox_core::{
    Headers, broker::WireMessage, internal::one_line, store::ConsumerDescription, subject, wire,
};

use super::{
    error::AdminError,
    handle::Admin,
    selection::{MessageFilter, MessageRef},
    sql,
};

/// The properties of a message that a filter tests.
pub(super) struct MatchedFields<'a> {
    pub(super) consumer: Option<&'a str>,
    pub(super) event_type: Option<&'a str>,
    /// The subject and the key are those of a listing, which cuts long texts. `head` has them in full.
    pub(super) subject: Option<&'a str>,
    pub(super) key: Option<&'a str>,
    /// The last error, or the timer's name.
    pub(super) text: Option<&'a str>,
    pub(super) head: Option<&'a WireMessage>,
    /// The time at which the message has entered its state.
    pub(super) at: SystemTime,
}

/// A filter, with what is needed to find the tenants of messages.
pub(super) struct Matcher<'a> {
    pub(super) filter: &'a MessageFilter,
    /// This is empty unless the filter has a tenant.
    consumers: BTreeMap<String, ConsumerDescription>,
    /// The ids of the dead letters that the filter's replay has planned.
    pub(super) replayed: Option<HashSet<MessageRef>>,
}

impl Admin {
    pub(super) async fn matcher<'a>(
        &self,
        filter: &'a MessageFilter,
    ) -> Result<Matcher<'a>, AdminError> {
        if let Some(wanted) = filter
            .subject
            .as_deref()
            .filter(|wanted| !subject::is_filter(wanted))
        {
            return Err(AdminError::Refused(format!(
                "{:?} is no subject: write tokens with dots between them. `*` stands for one token, and a last `>` for all others",
                one_line(wanted, 200)
            )));
        }
        let consumers = match filter.tenant {
            Some(_) => self.latest_descriptions().await?,
            None => BTreeMap::new(),
        };
        let replayed = match filter.replay {
            Some(id) => Some(sql::replays::planned(self.store(), id).await?),
            None => None,
        };
        Ok(Matcher {
            filter,
            consumers,
            replayed,
        })
    }

    /// Returns each consumer of the service, as the latest process with that consumer describes it.
    pub(super) async fn latest_descriptions(
        &self,
    ) -> Result<BTreeMap<String, ConsumerDescription>, AdminError> {
        let processes = self.own_processes().await?.into_iter();
        let consumers = processes.flat_map(|process| process.description.consumers);
        Ok(consumers
            .map(|consumer| (consumer.name.clone(), consumer))
            .collect())
    }
}

impl Matcher<'_> {
    /// Returns `true` if a message meets all conditions except `cause`, `state` and `after`.
    pub(super) fn admits(&self, message: &MatchedFields<'_>) -> bool {
        let filter = self.filter;
        let equals =
            |wanted: &Option<String>, value| wanted.is_none() || wanted.as_deref() == value;
        let contains = |wanted: &str| {
            [message.text, message.key]
                .iter()
                .flatten()
                .any(|text| text.contains(wanted))
        };
        equals(&filter.consumer, message.consumer)
            && equals(&filter.event_type, message.event_type)
            && filter.key.as_deref().is_none_or(|key| message.has_key(key))
            && filter
                .subject
                .as_deref()
                .is_none_or(|subject| message.has_subject(subject))
            && filter
                .tenant
                .as_deref()
                .is_none_or(|tenant| self.has_tenant(message, tenant))
            && filter.text.as_deref().is_none_or(contains)
            && filter.since.is_none_or(|since| message.at >= since)
            && filter.until.is_none_or(|until| message.at <= until)
    }

    fn has_tenant(&self, message: &MatchedFields<'_>, wanted: &str) -> bool {
        let event_type = message.event_type.unwrap_or_default();
        message.head.is_some_and(|head| {
            let tenant = tenant_of(
                &self.consumers,
                message.consumer,
                event_type,
                &head.subject,
                &head.headers,
            );
            tenant.as_deref() == Some(wanted)
        })
    }
}

/// Returns the tenant of a message as its consumer reads it, or else as its publisher has stated it. An event of the outbox has
/// no consumer yet, so each consumer that will receive it can name its tenant.
pub(super) fn tenant_of(
    consumers: &BTreeMap<String, ConsumerDescription>,
    consumer: Option<&str>,
    event_type: &str,
    subject: &str,
    headers: &Headers,
) -> Option<String> {
    let is_reader = |reader: &&ConsumerDescription| match consumer {
        Some(name) => reader.name == name,
        None => reader.receives(event_type, subject),
    };
    let unknown = ConsumerDescription::default();
    let mut readers = consumers.values().filter(is_reader).peekable();
    let read = match readers.peek() {
        None => unknown.tenant_in(event_type, subject, headers),
        Some(_) => readers.find_map(|reader| reader.tenant_in(event_type, subject, headers)),
    };
    read.map(str::to_owned)
        .or_else(|| wire::stated_tenant(headers))
}

impl MatchedFields<'_> {
    fn has_key(&self, wanted: &str) -> bool {
        match self.head {
            Some(head) => wire::ordering_key(head).ok().flatten().as_deref() == Some(wanted),
            None => self.key == Some(&one_line(wanted, 200)),
        }
    }

    fn has_subject(&self, wanted: &str) -> bool {
        let own = self.head.map(|head| &*head.subject).or(self.subject);
        own.is_some_and(|own| subject::matches(wanted, own))
    }
}
