//! Collects the history of a message: where the message is, and what has happened to it.

use std::time::SystemTime;

use outbox_core::{
    broker::{FoundMessage, MessageQuery, SearchResult},
    internal::{Chain, counted, one_line, rough},
    serde_time,
    store::in_source,
};
use serde::Serialize;
use uuid::Uuid;

use super::{
    AuditEntry,
    discarded::DiscardedMessage,
    error::AdminError,
    handle::{Admin, ConsumerHalt},
    messages::SEARCHED,
    pending::PendingMessage,
    selection::MessageRef,
    sql::{self, trace::MessageTrace},
    states::PlacedState,
    summary::DeadLetterSummary,
};
use crate::job::MessageState;
use crate::{
    job::{
        places::BacklogEntry,
        status::{self, StatusQuery},
    },
    queue::blocked::ListScope,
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
    /// The message's state in each consumer that has it, or else in the outbox. The state that needs an operator most comes first.
    pub states: Vec<PlacedState>,
    /// What has happened to the message, and what it waits for now, in the order of time.
    pub entries: Vec<HistoryEntry>,
    /// One item for each consumer or outbox in which the message is retrying, running, blocked or scheduled.
    pub pending: Vec<PendingMessage>,
    /// The message's dead letters.
    pub dead_letters: Vec<DeadLetterSummary>,
    /// The message's discarded copies that can be restored.
    pub discarded: Vec<DiscardedMessage>,
    /// The error that has prevented the search of the broker's streams. The history can then be incomplete.
    pub search_error: Option<String>,
    /// One sentence per place that was not searched completely, and in which the message can still be.
    pub gaps: Vec<String>,
}

impl MessageHistory {
    /// Returns the state that needs an operator most.
    #[must_use]
    pub fn state(&self) -> MessageState {
        self.states
            .first()
            .map(|placed| placed.state)
            .unwrap_or_default()
    }

    /// Returns whether nothing is known of the message.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.states.is_empty() && self.entries.is_empty()
    }

    fn state_in(&self, consumer: &str) -> MessageState {
        let own = self
            .states
            .iter()
            .find(|placed| placed.consumer.as_deref() == Some(consumer));
        own.map(|placed| placed.state).unwrap_or_default()
    }
}

/// Something that has happened to a message, or that it waits for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct HistoryEntry {
    /// The time at which the step happened, or at which the wait began.
    #[serde(with = "serde_time")]
    pub at: SystemTime,
    /// The kind of the entry.
    pub kind: EntryKind,
    /// The consumer that the entry concerns. `None` for the outbox, the stream and operators.
    pub consumer: Option<String>,
    /// The description, such as ``handled by consumer `shipping` ``. Names are between backticks.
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
    /// The message had failed in a consumer, before that consumer handled it.
    Failed,
    /// A consumer has handled the message.
    Handled,
    /// A consumer with `latest_per_key` has dropped the message, and has run a newer one of its key instead.
    Replaced,
    /// A consumer has cancelled the message.
    Cancelled,
    /// The message is a dead letter.
    Dead,
    /// An operator has changed or read the message.
    Operator,
}

impl Admin {
    /// Searches for a message: in the outboxes, among the held events, in the broker's streams, in the inboxes and the
    /// attempt log, among the dead letters, and in the audit log. In a large stream, the search covers only the
    /// messages that were stored soon after the id was created.
    pub async fn history(&self, id: &MessageRef) -> Result<MessageHistory, AdminError> {
        let mut history = MessageHistory::default();
        match id {
            MessageRef::Message { id, .. } => history.message_id = Some(*id),
            MessageRef::Stored(stored) => {
                let mut summary = self.load(*stored).await?.map(|message| message.summary());
                history.dead_letters.extend(summary.clone());
                if summary.is_none() {
                    history.discarded = self.discarded_of(id).await?;
                    summary = history
                        .discarded
                        .first()
                        .map(|message| message.dead_letter.clone());
                }
                history.message_id = match summary {
                    Some(summary) => summary.message_id,
                    None => self.store().audited_message(&id.to_string()).await?,
                };
            }
        }
        if let Some(id) = history.message_id {
            self.search(id, &mut history).await?;
        } else {
            let dead = history
                .dead_letters
                .iter()
                .map(|letter| (MessageState::Dead, letter));
            let discarded = history
                .discarded
                .iter()
                .map(|message| (message.state, &message.dead_letter));
            let states = dead.chain(discarded).map(|(state, letter)| PlacedState {
                state,
                consumer: letter.consumer.clone(),
            });
            history.states = states.collect();
        }
        history
            .entries
            .extend(history.dead_letters.iter().map(dead_letter_entry));
        history.entries.sort_by_key(|entry| entry.at);
        let discarded = history.discarded.iter().map(|message| &message.dead_letter);
        if let Some(letter) = history.dead_letters.iter().chain(discarded).next() {
            history.event_type = letter.event_type.clone();
            history.key = letter.key.clone();
        } else if let Some(message) = history.pending.first() {
            history.event_type = Some(message.event_type.clone());
            history.key = message.key.clone();
        }
        Ok(history)
    }

    /// Fills `history` with everything that the broker and the tables know of the message `id`.
    async fn search(&self, id: Uuid, history: &mut MessageHistory) -> Result<(), AdminError> {
        // An unavailable broker must not hide what the tables know.
        let in_streams = self
            .find_in_streams(&MessageQuery::Id(id))
            .await
            .unwrap_or_else(|error| {
                history.search_error = Some(Chain(&error).to_string());
                SearchResult::default()
            });
        let published = in_streams.messages;
        let trace = sql::trace::trace(self.store(), id).await?;
        history.gaps = sql::trace::gaps(self.store()).await?;
        if published.is_empty() {
            history.gaps.extend(in_streams.gaps);
            history.gaps.extend(self.source_gap().await?);
        }

        history.pending = self.with_blockers(&trace.held).await?;
        let listed = self.listed_in_consumers(id).await?;
        history.states = self.states(id, &trace, &published, &listed).await?;
        // A message that has just died is dead only with its letter.
        history.dead_letters = self.dead_letters_of(&id.into()).await?;
        // `discarded_of` reads all discarded events, so it runs only if the audit log shows a discard.
        let was_discarded = trace
            .changes
            .iter()
            .any(|change| matches!(&*change.action, "discard" | "cancel" | "remove-subject"));
        if was_discarded {
            history.discarded = self.discarded_of(&id.into()).await?;
        }
        let in_outbox = trace
            .waiting
            .iter()
            .map(|message| (&message.event_type, &message.key));
        let in_streams = published
            .iter()
            .map(|message| (&message.event_type, &message.key));
        if let Some((event_type, key)) = in_outbox.chain(in_streams).next() {
            history.event_type = Some(one_line(event_type, 200));
            history.key = key.as_deref().map(|key| one_line(key, 200));
        }
        let in_consumers = pending_in_consumers(history, id, &listed);
        history.pending.extend(in_consumers);
        self.add_progress(&mut history.pending).await?;
        history.entries = entries(history, &trace, &published);
        self.mark_stuck(&mut history.entries).await
    }

    /// Returns the message `id` as the heartbeats, the attempt log and the blocked claims list it. The lists can be out of date.
    async fn listed_in_consumers(&self, id: Uuid) -> Result<Vec<PendingMessage>, AdminError> {
        let mut listed = Vec::new();
        for state in [
            MessageState::Running,
            MessageState::Retrying,
            MessageState::Blocked,
        ] {
            listed.extend(
                self.consumer_messages(state, ListScope::Message(id), SEARCHED)
                    .await?,
            );
        }
        listed.retain(|message| message.message_id == id);
        Ok(listed)
    }

    /// Reads the status that the application reads, with the backlogs that only this search has reached.
    async fn states(
        &self,
        id: Uuid,
        trace: &MessageTrace,
        published: &[FoundMessage],
        listed: &[PendingMessage],
    ) -> Result<Vec<PlacedState>, AdminError> {
        let entry = |consumer: &String, state, log_id| BacklogEntry {
            consumer: consumer.clone(),
            state,
            log_id,
        };
        let mut backlogs = Vec::from_iter(
            trace
                .queued
                .iter()
                .map(|queued| entry(&queued.consumer, MessageState::Waiting, None)),
        );
        for message in published {
            let log_id = Some(in_source(&message.source, id));
            backlogs.extend(
                message
                    .waits_for
                    .iter()
                    .map(|name| entry(name, MessageState::Waiting, log_id)),
            );
        }
        let blocked = listed
            .iter()
            .filter(|message| message.state == MessageState::Blocked);
        backlogs.extend(
            blocked
                .flat_map(|message| &message.consumer)
                .map(|name| entry(name, MessageState::Blocked, None)),
        );

        let subject_in_stream = published.first().map(|message| &*message.head.subject);
        let query = StatusQuery {
            id,
            source: self.bus.0.source(),
            tenant: None,
            subject_in_stream,
            backlogs,
        };
        let status = status::read(self.store(), query).await?;
        // This search goes deeper into the outbox.
        let held = trace
            .held
            .iter()
            .map(|row| MessageState::of_held(row.reason));
        let in_outbox = held
            .chain(trace.waiting.as_ref().map(|_| MessageState::Waiting))
            .min();
        let outside = status
            .outside_consumers()
            .min(in_outbox.unwrap_or_default());
        Ok(PlacedState::list(
            outside,
            status
                .consumers()
                .map(|(name, status)| (name, status.state)),
        ))
    }

    /// Changes a `Waiting` entry to `Stuck` if its consumer is paused or has no process. Such a wait does not end
    /// without an operator.
    async fn mark_stuck(&self, entries: &mut [HistoryEntry]) -> Result<(), AdminError> {
        let processes = self.own_processes().await?;
        let pauses = self.store().pause_entries().await?;
        for entry in entries
            .iter_mut()
            .filter(|entry| entry.kind == EntryKind::Waiting)
        {
            let Some(name) = &entry.consumer else {
                continue;
            };
            let obstacle = match ConsumerHalt::of(name, &processes, &pauses) {
                Some(ConsumerHalt::Paused) => "the consumer is paused",
                Some(ConsumerHalt::NoProcess) => "no process runs the consumer",
                None => continue,
            };
            entry.kind = EntryKind::Stuck;
            entry.text = format!("{}; {obstacle}", entry.text);
        }
        Ok(())
    }
}

/// Describes the message `id` in each consumer in which it runs, waits for a retry, or is blocked.
fn pending_in_consumers(
    history: &MessageHistory,
    id: Uuid,
    listed: &[PendingMessage],
) -> Vec<PendingMessage> {
    let describe = |PlacedState { state, consumer }: &PlacedState| {
        let is_listed = matches!(
            state,
            MessageState::Running | MessageState::Retrying | MessageState::Blocked
        );
        let name = consumer.as_deref().filter(|_| is_listed)?;
        let own = listed
            .iter()
            .filter(|message| message.consumer == *consumer);
        let mut message = own
            .clone()
            .find(|message| message.state == *state)
            .cloned()
            .unwrap_or_else(|| {
                let event_type = history.event_type.as_deref().unwrap_or_default();
                PendingMessage::new(
                    *state,
                    name,
                    id,
                    event_type,
                    history.key.as_deref(),
                    SystemTime::now(),
                )
            });
        message.error = own.into_iter().find_map(|message| message.error.clone());
        Some(message)
    };
    history.states.iter().filter_map(describe).collect()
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

/// Describes the message's waits, its publication, its handling, and the actions of operators.
fn entries(
    history: &MessageHistory,
    trace: &MessageTrace,
    published: &[FoundMessage],
) -> Vec<HistoryEntry> {
    let mut entries: Vec<_> = history.pending.iter().map(wait_entry).collect();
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
    for consumer in &trace.consumers {
        if let Some(at) = consumer.handled_at {
            let name = one_line(&consumer.consumer, 200);
            if let Some((attempts, error)) = &consumer.failures {
                let times = match attempts {
                    0 => String::new(),
                    count => format!(" {}", counted((*count).into(), "time")),
                };
                let text = format!(
                    "had failed{times} in consumer `{name}`: {}",
                    one_line(error, 1000)
                );
                entries.push(entry(at, EntryKind::Failed, Some(&name), text));
            }
            entries.push(if consumer.is_replaced {
                let text = format!("replaced in consumer `{name}` by a newer message of its key");
                entry(at, EntryKind::Replaced, Some(&name), text)
            } else if consumer.is_cancelled {
                let text = format!("cancelled in consumer `{name}`");
                entry(at, EntryKind::Cancelled, Some(&name), text)
            } else {
                let text = format!("handled by consumer `{name}`");
                entry(at, EntryKind::Handled, Some(&name), text)
            });
        }
    }
    let in_queues = trace
        .queued
        .iter()
        .map(|queued| (&queued.consumer, queued.since));
    let in_streams = published.iter().flat_map(|message| {
        message
            .waits_for
            .iter()
            .map(|name| (name, message.origin.stored_at))
    });
    for (name, since) in in_queues.chain(in_streams) {
        // A stream and a queue can both have the message.
        let has_entry = entries
            .iter()
            .any(|entry| entry.kind == EntryKind::Waiting && entry.consumer.as_ref() == Some(name));
        if history.state_in(name) == MessageState::Waiting && !has_entry {
            let text = format!(
                "published, and waits for consumer `{}`",
                one_line(name, 200)
            );
            entries.push(entry(since, EntryKind::Waiting, Some(name), text));
        }
    }
    entries.extend(trace.changes.iter().map(operator_entry));
    entries
}

fn wait_entry(message: &PendingMessage) -> HistoryEntry {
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

        (MessageState::Running, _) => {
            let process = message
                .process
                .as_ref()
                .map(|process| format!(", in {process}"))
                .unwrap_or_default();
            match &message.error {
                Some(error) => format!("runs again {place}{process}, after: {error}"),
                None => format!("runs {place}{process}"),
            }
        }
        (MessageState::Retrying, _) if message.attempts == 0 => format!(
            "has used no attempt {place}, and is tried again {due}: {}",
            message.error.as_deref().unwrap_or("unknown")
        ),
        (MessageState::Retrying, _) => format!(
            "failed {} {place}, and is tried again {due}: {}",
            counted(message.attempts.into(), "time"),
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
        (MessageState::Blocked, None) if message.consumer.is_some() => {
            format!("waits {place} until fewer messages of its key or tenant run")
        }
        (MessageState::Blocked, None) => format!("waits {place} until its stream takes events"),
        _ => format!("waits {place}"),
    };
    let kind = if blocker.is_some_and(|first| first.is_dead) {
        EntryKind::Stuck
    } else {
        EntryKind::Waiting
    };
    HistoryEntry {
        link: blocker.map(|first| first.id.clone()),
        ..entry(message.since, kind, message.consumer.as_deref(), text)
    }
}

fn dead_letter_entry(letter: &DeadLetterSummary) -> HistoryEntry {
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

fn operator_entry(change: &AuditEntry) -> HistoryEntry {
    let done = match change.action.as_str() {
        "replay" => "has replayed its dead letter",
        "discard" => "has discarded its dead letter",
        "restore" => "has restored it",
        "erase" => "has erased it",
        "edit" => "has edited and replayed its dead letter",
        "open" => "has read its payload",
        "release" => "has let later messages of its key pass",
        "retry" => "has retried it",
        "dead-letter" => "has ended its retries",
        "reschedule" => "has rescheduled it",
        "cancel" => "has asked to cancel it",
        other => other,
    };
    let reason = match change.reason.as_str() {
        "" => String::new(),
        reason => format!(": {}", one_line(reason, 1000)),
    };
    let text = format!("{} {done}{reason}", one_line(&change.operator, 200));
    entry(change.at, EntryKind::Operator, None, text)
}
