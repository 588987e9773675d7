//! Defines the flags that select messages, and the flag that limits a listing.

#![expect(
    clippy::doc_paragraphs_missing_punctuation,
    reason = "the doc comments of clap's types are the command's help"
)]

use std::time::{Duration, SystemTime};

use clap::{ArgGroup, Args, value_parser};

use outbox_seaorm::admin::{MessageFilter, MessageRef, Selection};

use super::input::parse_duration;
use super::output::{note, text::dim};

const CONDITIONS: [&str; 9] = [
    "consumer",
    "cause",
    "replay",
    "event_type",
    "key",
    "subject",
    "tenant",
    "contains",
    "since",
];

#[derive(Debug, Args)]
pub(crate) struct FilterFlags {
    /// Only messages of this consumer
    #[arg(long, value_name = "NAME")]
    consumer: Option<String>,
    /// Only dead letters with this cause, as `dead causes` shows it
    #[arg(long)]
    cause: Option<String>,
    /// Only dead letters that this replay has planned, to resume it
    #[arg(long, value_name = "REPLAY")]
    replay: Option<i64>,
    /// Only events with this stable name
    #[arg(long, value_name = "TYPE")]
    event_type: Option<String>,
    /// Only messages with exactly this ordering key
    #[arg(long)]
    key: Option<String>,
    /// Only messages on this subject, which can have the wildcards * and >
    #[arg(long)]
    subject: Option<String>,
    /// Only messages of this tenant, which is in their subject or in a header
    #[arg(long)]
    tenant: Option<String>,
    /// Only messages whose error, ordering key or timer name contains this text
    #[arg(long, value_name = "TEXT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    contains: Option<String>,
    /// Only messages that have entered their current state within this time, such as 10m or 2h
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    since: Option<Duration>,
}

impl FilterFlags {
    pub(crate) fn all(&self) -> MessageFilter {
        let mut filter = MessageFilter::default();
        filter.consumer = self.consumer.clone();
        filter.cause = self.cause.clone();
        filter.replay = self.replay;
        filter.event_type = self.event_type.clone();
        filter.key = self.key.clone();
        filter.subject = self.subject.clone();
        filter.tenant = self.tenant.clone();
        filter.text = self.contains.clone();
        filter.since = self
            .since
            .and_then(|age| SystemTime::now().checked_sub(age));
        filter
    }

    pub(crate) fn page(&self, limit: &Limit) -> MessageFilter {
        let mut filter = self.all();
        filter.limit = limit.to_read();
        filter
    }
}

// A change needs ids, a filter or `--all`. Otherwise an operator who forgets the id would change all messages.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("selection").arg("ids").args(CONDITIONS).arg("all").multiple(true).required(true))]
pub(crate) struct Messages {
    /// Any ids of the messages: a UUID, shipping:UUID, consumer:42 or outbox:17
    #[arg(value_name = "ID", conflicts_with_all = CONDITIONS)]
    ids: Vec<MessageRef>,
    #[command(flatten)]
    filter: FilterFlags,
    /// All messages to which the command applies
    #[arg(long, conflicts_with_all = CONDITIONS.into_iter().chain(["ids"]))]
    all: bool,
    /// With `--key`: the messages of this key in all tenants
    #[arg(long, requires = "key", conflicts_with = "tenant")]
    all_tenants: bool,
}

impl Messages {
    pub(crate) fn selection(&self) -> Selection {
        if self.ids.is_empty() {
            let mut filter = self.filter.all();
            filter.all_tenants = self.all_tenants;
            Selection::Matching(filter)
        } else {
            Selection::Ids(self.ids.clone())
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct Limit {
    /// The most rows to list
    #[arg(long, default_value_t = 100, value_name = "COUNT", value_parser = value_parser!(u32).range(1..))]
    limit: u32,
}

impl Limit {
    /// Returns the number of rows to read. One more row than is shown reveals whether the list is complete.
    pub(crate) const fn to_read(&self) -> u32 {
        self.limit.saturating_add(1)
    }

    /// Calls `show` with the items up to the limit. Then prints a note if there are no items, or more than the limit.
    pub(crate) fn show<T>(&self, items: &[T], plural: &str, show: impl FnOnce(&[T])) {
        let shown = items.get(..self.limit as usize).unwrap_or(items);
        show(shown);
        if items.is_empty() {
            note(format!("no {plural}"));
        } else if shown.len() < items.len() {
            note(dim(format!("there are more {plural}: raise `--limit`")));
        }
    }
}
