//! Reads the status of one message in all consumers of its service.

use std::{collections::BTreeMap, fmt, time::SystemTime};

use outbox_core::{
    error::StoreError,
    store::{ConsumerDescription, in_source},
};
use serde::de::DeserializeOwned;
use uuid::Uuid;

use super::{
    places::{self, BacklogEntry, EventRow},
    records::{MessageCopy, MessageIds, Records},
    rows::READ,
    state::MessageState,
};
use crate::{
    SeaOrm,
    db::{dialect::sql, index_scan::unindexed, tenant::and_fits},
    inbox::checkpoint::CHECKPOINT,
};

/// What outbox knows about a message in one consumer.
#[derive(Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobStatus {
    /// The message's state.
    pub state: MessageState,
    /// The number of failures that count as attempts. It is 0 once the message is handled or cancelled.
    pub attempts: u32,
    /// The last error of a running, retrying or dead message.
    pub last_error: Option<String>,
    /// The time at which a scheduled or retrying message is due, by the database's clock.
    pub due_at: Option<SystemTime>,
    /// Whether the message's cancellation was requested. A message that was handled before stays handled.
    pub is_cancellation_requested: bool,
    /// The JSON of the last committed checkpoint.
    checkpoint: Option<Vec<u8>>,
}

impl JobStatus {
    /// Returns the job's last committed [checkpoint](outbox_core::Context::save_checkpoint), which shows its progress.
    /// `None` before the first checkpoint, and after the job is handled or cancelled.
    ///
    /// # Errors
    ///
    /// The checkpoint is no `T`. The error can quote a part of the checkpoint.
    pub fn checkpoint<T: DeserializeOwned>(&self) -> Result<Option<T>, serde_json::Error> {
        self.checkpoint
            .as_deref()
            .map(serde_json::from_slice)
            .transpose()
    }
}

impl fmt::Debug for JobStatus {
    /// Omits the checkpoint, which is as confidential as a payload.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JobStatus")
            .field("state", &self.state)
            .field("attempts", &self.attempts)
            .field("last_error", &self.last_error)
            .field("due_at", &self.due_at)
            .field("is_cancellation_requested", &self.is_cancellation_requested)
            .finish_non_exhaustive()
    }
}

/// The status of a message in each consumer of the service. Returned by [`Bus::status`](crate::Bus::status).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MessageStatus {
    /// The status in each consumer that has no record of the message.
    elsewhere: JobStatus,
    consumers: BTreeMap<String, JobStatus>,
}

impl MessageStatus {
    /// Returns the status in the consumer with this name. A consumer without a record of the message has the status of the
    /// event in the outbox, or else [`Unknown`](MessageState::Unknown).
    #[must_use]
    pub fn of(&self, consumer: &str) -> &JobStatus {
        self.consumers.get(consumer).unwrap_or(&self.elsewhere)
    }

    /// Returns the consumers that have a record of the message, sorted by name.
    pub fn consumers(&self) -> impl Iterator<Item = (&str, &JobStatus)> {
        self.consumers
            .iter()
            .map(|(name, status)| (name.as_str(), status))
    }

    /// Returns the state of the event in the outbox or in the broker, apart from any consumer.
    pub(crate) const fn outside_consumers(&self) -> MessageState {
        self.elsewhere.state
    }
}

/// What the reader of a status knows of the message.
pub(crate) struct StatusQuery<'a> {
    pub(crate) id: Uuid,
    /// The `source` of the service's own events.
    pub(crate) source: &'a str,
    /// The rows of other tenants are left out.
    pub(crate) tenant: Option<Uuid>,
    /// The message's subject, if the reader has found the message in a stream of the broker.
    pub(crate) subject_in_stream: Option<&'a str>,
    /// The backlogs in which the reader has found the message.
    pub(crate) backlogs: Vec<BacklogEntry>,
}

/// Reads the status of a message. The places are read in the order of its path, so that a message that moves on is not missed.
pub(crate) async fn read(
    store: &SeaOrm,
    query: StatusQuery<'_>,
) -> Result<MessageStatus, StoreError> {
    let StatusQuery {
        id,
        source,
        tenant,
        subject_in_stream,
        mut backlogs,
    } = query;
    let events = places::of_event(store, id, tenant).await?;
    backlogs.extend(places::in_queues(store, id, tenant).await?);
    let log_ids = backlogs
        .iter()
        .map(|entry| entry.log_id)
        .chain([Some(in_source(source, id))]);
    let records = Records::read(
        store,
        log_ids.map(|log_id| MessageIds { id, log_id }).collect(),
        tenant,
    )
    .await?;
    let checkpoints = checkpoints(store, id, tenant).await?;

    let event = events.iter().min_by_key(|event| event.state);
    if let Some(event) =
        event.filter(|event| event.state == MessageState::Published && subject_in_stream.is_none())
    {
        backlogs.extend(receivers(&records, event));
    }
    let subject = subject_in_stream.or(event.map(|event| &*event.subject));
    let in_stream = subject_in_stream.map(|_| MessageState::Published);
    let in_outbox = event
        .map(|event| event.state)
        .or(in_stream)
        .unwrap_or_default();

    let status_in = |consumer: Option<&str>| {
        let copy = MessageCopy {
            id,
            consumer,
            subject,
        };
        let own = backlogs
            .iter()
            .filter(|entry| Some(&*entry.consumer) == consumer);
        let place = own.map(|entry| entry.state).min().unwrap_or(in_outbox);
        let state = records.state(copy, place);
        let of_event =
            event.filter(|event| event.state == state && state < MessageState::Discarded);
        let failures = records
            .failures(copy, state)
            .or(of_event.map(|event| &event.failures));
        let failures = failures.cloned().unwrap_or_default();
        let checkpoint = checkpoints.iter().find(|row| {
            records.inboxes(copy).contains(&&*row.inbox) && records.owns_checkpoint(id, row.log_id)
        });
        let has_ended = (MessageState::Discarded..=MessageState::Replaced).contains(&state);
        JobStatus {
            state,
            attempts: failures.attempts,
            last_error: failures.last_error,
            due_at: failures.due_at,
            is_cancellation_requested: records.is_cancellation_requested(copy),
            checkpoint: checkpoint
                .filter(|_| !has_ended)
                .and_then(|row| row.json.clone()),
        }
    };

    let mut names = records.consumers(id, subject);
    names.extend(backlogs.iter().map(|entry| &*entry.consumer));
    Ok(MessageStatus {
        elsewhere: status_in(None),
        consumers: names
            .into_iter()
            .map(|name| (name.to_owned(), status_in(Some(name))))
            .collect(),
    })
}

/// Returns the consumers that get a confirmed event, and that will record its end under its id.
fn receivers(records: &Records, event: &EventRow) -> Vec<BacklogEntry> {
    let described = records
        .processes
        .iter()
        .flat_map(|process| &process.description.consumers);
    let latest = BTreeMap::from_iter(described.map(|consumer| (&consumer.name, consumer)));
    let will_record = |consumer: &&ConsumerDescription| {
        let handler = consumer.handler(&event.event_type, &event.subject);
        consumer.receives(&event.event_type, &event.subject)
            && !consumer.without_inbox
            && handler.is_some_and(|handler| !handler.computes_ids)
    };
    let entry = |consumer: &ConsumerDescription| BacklogEntry {
        consumer: consumer.name.clone(),
        state: MessageState::Waiting,
        log_id: None,
    };
    latest
        .into_values()
        .filter(will_record)
        .map(entry)
        .collect()
}

struct CheckpointRow {
    inbox: String,
    log_id: Uuid,
    json: Option<Vec<u8>>,
}

async fn checkpoints(
    store: &SeaOrm,
    id: Uuid,
    tenant: Option<Uuid>,
) -> Result<Vec<CheckpointRow>, StoreError> {
    let and_own = and_fits("job_tenant", tenant);
    let is_checkpoint = unindexed(&sql!("kind = '{CHECKPOINT}'"));
    let select = sql!(
        "SELECT consumer, attempt_id, progress FROM {store.tables().job} WHERE message_id = ${id} AND {is_checkpoint}{and_own}"
    );
    let rows = store.fetch(READ, store.statement(select), |row| {
        let qualified: String = row.get("consumer")?;
        let Some(inbox) = store.service.unqualify(&qualified) else {
            return Ok(None);
        };
        Ok(Some(CheckpointRow {
            inbox: inbox.to_owned(),
            log_id: row.get("attempt_id")?,
            json: row.get("progress")?,
        }))
    });
    Ok(rows.await?.into_iter().flatten().collect())
}
