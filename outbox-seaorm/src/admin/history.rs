//! Where a message is, and what has happened to it.

use std::time::SystemTime;

use outbox_core::{
    broker::{FoundMessage, MessageQuery},
    internal::{Chain, counted, one_line, rough},
    serde_time,
    store::Component,
};
use serde::Serialize;
use uuid::Uuid;

use super::{
    AuditEntry,
    discarded::DiscardedMessage,
    error::AdminError,
    handle::Admin,
    messages::{MessageState, PendingMessage, SEARCHED},
    selection::MessageRef,
    sql::{self, trace::MessageTrace},
    summary::DeadLetterSummary,
};

/// The history of a message.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct MessageHistory {
    /// The message's id. `None` for a dead letter whose id cannot be read.
    pub message_id: Option<Uuid>,
    /// The event's stable name, if it is known.
    pub event_type: Option<String>,
    /// The ordering key, if it is known.
    pub key: Option<String>,
    /// Past events and the message's current wait, in the order of time. Empty if nothing is known of it.
    pub entries: Vec<HistoryEntry>,
    /// Where it is retrying, running, blocked or scheduled.
    pub pending: Vec<PendingMessage>,
    /// Its dead letters.
    pub dead_letters: Vec<DeadLetterSummary>,
    /// Its discarded copies that can be restored.
    pub discarded: Vec<DiscardedMessage>,
    /// Why the broker's streams could not be searched. The history can then be incomplete.
    pub search_error: Option<String>,
}

/// Something that has happened to a message, or that it waits for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct HistoryEntry {
    /// When.
    #[serde(with = "serde_time")]
    pub at: SystemTime,
    /// The kind of the entry.
    pub kind: EntryKind,
    /// The consumer that it concerns. `None` for the outbox, the stream and operators.
    pub consumer: Option<String>,
    /// A sentence without its subject and its end. Names are between backticks.
    pub text: String,
    /// The dead letter that the message has become, or the message that it waits for.
    pub link: Option<MessageRef>,
}

/// The kind of a [`HistoryEntry`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum EntryKind {
    /// The broker has stored the message.
    Published,
    /// The message waits, and continues without an operator.
    Waiting,
    /// The message waits until an operator acts: for a dead letter, a pause, or a consumer without a process.
    Stuck,
    /// A consumer has handled the message.
    Handled,
    /// The message is a dead letter.
    Dead,
    /// An operator has changed or read the message.
    Operator,
}

impl Admin {
    /// Looks for a message: in the outboxes, among the held events, in the broker's streams, in the inboxes and the attempt log,
    /// among the dead letters, and in the audit log. Of a large stream, only the messages are searched that were stored soon
    /// after the id was created.
    pub async fn history(&self, id: &MessageRef) -> Result<MessageHistory, AdminError> {
        let mut history = MessageHistory::default();
        match id {
            MessageRef::Message { id, .. } => history.message_id = Some(*id),
            MessageRef::Stored(stored) => {
                let mut summary = self.load(*stored).await?.map(|it| it.summary());
                history.dead_letters.extend(summary.clone());
                if summary.is_none() {
                    history.discarded = self
                        .find_discarded(1, |it| it.dead_letter.is_named(id))
                        .await?;
                    summary = history.discarded.first().map(|it| it.dead_letter.clone());
                }
                history.message_id = match summary {
                    Some(summary) => summary.message_id,
                    None => self.store().audited_message(&id.to_string()).await?,
                };
            }
        }
        if let Some(id) = history.message_id {
            self.search(id, &mut history).await?;
        }
        history
            .entries
            .extend(history.dead_letters.iter().map(died));
        history.entries.sort_by_key(|entry| entry.at);
        let discarded = history.discarded.iter().map(|it| &it.dead_letter);
        if let Some(letter) = history.dead_letters.iter().chain(discarded).next() {
            (history.event_type, history.key) = (letter.event_type.clone(), letter.key.clone());
        } else if let Some(message) = history.pending.first() {
            (history.event_type, history.key) =
                (Some(message.event_type.clone()), message.key.clone());
        }
        Ok(history)
    }

    async fn search(&self, id: Uuid, history: &mut MessageHistory) -> Result<(), AdminError> {
        let published = async {
            self.check_broker().await?;
            Ok::<_, AdminError>(self.find_published(&MessageQuery::Id(id)).await?)
        };
        let published = published.await.unwrap_or_else(|error| {
            history.search_error = Some(Chain(&error).to_string());
            Vec::new()
        });
        let trace = sql::trace::trace(self.store(), id).await?;
        history.dead_letters = self.dead_letters_of(&id.into()).await?;
        history.pending = self.with_blockers(&trace.held).await?;
        for state in [
            MessageState::Running,
            MessageState::Retrying,
            MessageState::Blocked,
        ] {
            let messages = self.of_consumers(state, None, SEARCHED).await?.into_iter();
            let own = messages.filter(|it| it.message_id == id);
            history.pending.extend(own);
        }
        if trace
            .changes
            .iter()
            .any(|it| matches!(&*it.action, "discard" | "cancel"))
        {
            history.discarded = self
                .find_discarded(usize::MAX, |it| it.dead_letter.message_id == Some(id))
                .await?;
        }
        let in_outbox = trace.waiting.iter().map(|it| (&it.event_type, &it.key));
        if let Some((event_type, key)) = in_outbox
            .chain(published.iter().map(|it| (&it.event_type, &it.key)))
            .next()
        {
            history.event_type = Some(one_line(event_type, 200));
            history.key = key.as_deref().map(|key| one_line(key, 200));
        }
        history.entries = entries(history, &trace, &published);
        self.mark_stuck(&mut history.entries).await
    }

    /// A message does not continue while its consumer is paused or has no process.
    async fn mark_stuck(&self, entries: &mut [HistoryEntry]) -> Result<(), AdminError> {
        let (processes, pauses) = (
            self.own_processes().await?,
            self.store().pause_entries().await?,
        );
        for entry in entries
            .iter_mut()
            .filter(|entry| entry.kind == EntryKind::Waiting)
        {
            let Some(name) = &entry.consumer else {
                continue;
            };
            let subject = Component::Consumer(name.clone()).to_string();
            let obstacle = if pauses.iter().any(|it| it.subject == subject) {
                "the consumer is paused"
            } else if !processes
                .iter()
                .any(|it| it.is_live() && it.consumer(name).is_some())
            {
                "no process runs the consumer"
            } else {
                continue;
            };
            (entry.kind, entry.text) = (EntryKind::Stuck, format!("{}; {obstacle}", entry.text));
        }
        Ok(())
    }
}

fn entry(at: SystemTime, kind: EntryKind, consumer: Option<&str>, text: String) -> HistoryEntry {
    let consumer = consumer.map(str::to_owned);
    HistoryEntry {
        at,
        kind,
        consumer,
        text,
        link: None,
    }
}

fn entries(
    history: &MessageHistory,
    trace: &MessageTrace,
    published: &[FoundMessage],
) -> Vec<HistoryEntry> {
    let mut entries: Vec<_> = history.pending.iter().map(waits).collect();
    if let Some(waiting) = &trace.waiting {
        let text = "written to the outbox, and waits to be published".to_owned();
        entries.push(entry(waiting.since, EntryKind::Waiting, None, text));
    }
    for FoundMessage { origin, .. } in published {
        let text = format!(
            "published as message {} of stream `{}`",
            origin.sequence, origin.stream
        );
        entries.push(entry(origin.stored_at, EntryKind::Published, None, text));
    }
    for known in &trace.consumers {
        let name = one_line(&known.consumer, 200);
        let handled = |at| {
            entry(
                at,
                EntryKind::Handled,
                Some(&name),
                format!("handled by consumer `{name}`"),
            )
        };
        entries.extend(known.handled_at.map(handled));
    }
    let in_streams = published
        .iter()
        .flat_map(|it| it.waits_for.iter().map(|name| (name, it.origin.stored_at)));
    for (name, since) in trace
        .queued
        .iter()
        .map(|(name, since)| (name, *since))
        .chain(in_streams)
    {
        let mut consumers = entries.iter().map(|it| &it.consumer);
        let mut dead = history
            .dead_letters
            .iter()
            .chain(history.discarded.iter().map(|it| &it.dead_letter));
        if !consumers.any(|it| it.as_ref() == Some(name))
            && !dead.any(|it| it.consumer.as_ref() == Some(name))
        {
            let text = format!(
                "published, and waits for consumer `{}`",
                one_line(name, 200)
            );
            entries.push(entry(since, EntryKind::Waiting, Some(name), text));
        }
    }
    entries.extend(trace.changes.iter().map(changed));
    entries
}

fn waits(message: &PendingMessage) -> HistoryEntry {
    let place = match &message.consumer {
        Some(name) => format!("in consumer `{name}`"),
        None => "in the outbox".to_owned(),
    };
    let due = message.next_attempt_at.map_or("now".to_owned(), |at| {
        format!(
            "in {}",
            rough(at.duration_since(SystemTime::now()).unwrap_or_default())
        )
    });
    let blocker = message.blocked_by.as_ref();
    let text = match (message.state, blocker) {
        (MessageState::Scheduled, _) => format!("published with a delay, due {due}"),
        (MessageState::Running, _) => format!(
            "runs {place}, in {}",
            message.process.as_deref().unwrap_or_default()
        ),
        (MessageState::Retrying, _) => format!(
            "failed {} {place}, and is tried again {due}: {}",
            counted(message.attempts.max(1).into(), "time"),
            message.error.as_deref().unwrap_or("unknown")
        ),
        (MessageState::Blocked, Some(first)) if first.is_dead => {
            format!(
                "waits {place} until dead letter {} is replayed, discarded or released",
                first.id
            )
        }
        (MessageState::Blocked, Some(first)) => format!(
            "waits {place} for the earlier message {} of its key",
            first.id
        ),
        (MessageState::Blocked, None) => format!("waits {place} until its stream takes events"),
    };
    let kind = match blocker.is_some_and(|first| first.is_dead) {
        true => EntryKind::Stuck,
        false => EntryKind::Waiting,
    };
    HistoryEntry {
        link: blocker.map(|first| first.id.clone()),
        ..entry(message.since, kind, message.consumer.as_deref(), text)
    }
}

fn died(letter: &DeadLetterSummary) -> HistoryEntry {
    let cause = match &letter.consumer {
        Some(name) => format!("consumer `{name}` could not handle it"),
        None => "it could not be published".to_owned(),
    };
    let text = format!("became a dead letter, because {cause}: {}", letter.error);
    HistoryEntry {
        link: Some(letter.id.into()),
        ..entry(
            letter.dead_at,
            EntryKind::Dead,
            letter.consumer.as_deref(),
            text,
        )
    }
}

fn changed(change: &AuditEntry) -> HistoryEntry {
    let done = match change.action.as_str() {
        "replay" => "has replayed its dead letter",
        "discard" => "has discarded its dead letter",
        "restore" => "has restored its dead letter",
        "erase" => "has erased it",
        "edit" => "has edited and replayed its dead letter",
        "open" => "has read its payload",
        "release" => "has let later messages of its key pass",
        "retry" => "has retried it",
        "dead-letter" => "has ended its retries",
        "reschedule" => "has rescheduled it",
        "cancel" => "has cancelled it",
        other => other,
    };
    let reason = match change.reason.as_str() {
        "" => String::new(),
        reason => format!(": {}", one_line(reason, 1000)),
    };
    let text = format!("{} {done}{reason}", one_line(&change.operator, 200));
    entry(change.at, EntryKind::Operator, None, text)
}
