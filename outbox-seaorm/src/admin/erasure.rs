//! Erases messages: first their dead letters, and then their originals in the stream and the queues.
//!
//! An erasure takes no message from another consumer. Its summary names each copy that stays, and the operator can repeat
//! the erasure later. The audit log then shows that the message was one of the service's dead letters.

use std::collections::{BTreeSet, HashMap};

use outbox_core::{
    broker::{DeadLetter, DeadLetterId, MessageQuery, StreamPosition},
    internal::Chain,
};
use uuid::Uuid;

use super::{
    error::AdminError,
    handle::{Admin, current},
    plan::{MessageLocation, PlannedMessage},
    selection::MessageRef,
    sql::{self, erasure},
    summary::LoadedMessage,
};
use crate::{
    db::id_pages::MAX_IDS,
    dead_letter::{read, resolve},
    inbox::failures,
    job::MessageState,
    queue::{self, consumer_queue::Queue, message::STREAM},
};

const REPEAT: &str = "Repeat the erasure with the message's id";

/// The message in a stream from which a consumer's dead letter was made.
pub(super) struct Original {
    origin: StreamPosition,
    consumer: String,
    message_id: Option<Uuid>,
}

impl Original {
    fn of(letter: &DeadLetter) -> Self {
        Self {
            origin: letter.origin.clone(),
            consumer: letter.consumer.clone(),
            message_id: read::envelope(letter).map(|envelope| envelope.id),
        }
    }
}

/// What is left of a message whose dead letter is gone, after an edit or an earlier erasure.
#[derive(Default)]
struct Remains {
    message_id: Option<Uuid>,
    consumer: Option<String>,
    /// The rows with the payloads from before edits.
    superseded: Vec<DeadLetterId>,
    originals: Vec<Original>,
}

impl Admin {
    /// Returns the planned message for an `id` that names no dead letter, if something is left of that message.
    pub(super) async fn plan_remains(
        &self,
        id: &MessageRef,
    ) -> Result<Option<PlannedMessage>, AdminError> {
        Ok(self.remains(id).await?.map(|remains| PlannedMessage {
            state: MessageState::Unknown,
            tenant: None,
            name: None,
            is_request: false,

            id: id.clone(),
            message_id: remains.message_id,
            consumer: remains.consumer,
            event_type: None,
            key: None,
            subject: None,
            attempt_id: None,
            location: MessageLocation::Remains,
            saga: None,
            is_of_earlier_run: false,
            headers: outbox_core::Headers::new(),
            only_tenant: None,
        }))
    }

    async fn remains(&self, id: &MessageRef) -> Result<Option<Remains>, AdminError> {
        let store = self.store();
        let mut remains = Remains::default();
        for change in erasure::earlier_changes(store, id).await? {
            remains.message_id = change.message_id;
            remains.consumer = change.consumer.or(remains.consumer);
            for highest in sql::discarded::HIGHEST_IDS {
                for row in sql::discarded::page(store, "superseded", highest, Some(change.entry), 1)
                    .await?
                {
                    remains.superseded.push(row.stored.summary().id);
                    if let LoadedMessage::Letter(_, letter) = &row.stored {
                        remains.originals.push(Original::of(letter));
                    }
                }
            }
        }
        // An event of the outbox was edited before it was published, so no stream has its old payload.
        if let (Some(id), Some(consumer), []) =
            (remains.message_id, &remains.consumer, &*remains.originals)
        {
            let found = self.find_in_streams(&MessageQuery::Id(id)).await?.messages;
            remains
                .originals
                .extend(found.into_iter().map(|message| Original {
                    origin: message.origin,
                    consumer: consumer.clone(),
                    message_id: Some(id),
                }));
        }
        let is_empty = remains.superseded.is_empty() && remains.originals.is_empty();
        Ok((!is_empty).then_some(remains))
    }

    /// Deletes the rows of a planned message, and adds its originals to `originals`. Returns `false` if the message no longer
    /// exists, or is in another state.
    pub(super) async fn erase(
        &self,
        message: &PlannedMessage,
        originals: &mut Vec<Original>,
    ) -> Result<bool, AdminError> {
        let store = self.store();
        if message.location == MessageLocation::Remains {
            let Some(remains) = self.remains(&message.id).await? else {
                return Ok(false);
            };
            for id in remains.superseded {
                erasure::delete_superseded(store, id).await?;
            }
            if let Some((consumer, id)) = remains.consumer.zip(remains.message_id) {
                failures::erase(store, &consumer, id).await?;
            }
            originals.extend(remains.originals);
            return Ok(true);
        }
        Ok(match self.load_planned(message).await? {
            Some(LoadedMessage::Letter(number, letter)) => {
                let failure = self.failure_of_letter(&letter).await?;
                let is_erased = resolve::erase(store, number, &letter, failure).await?;
                originals.extend(is_erased.then(|| Original::of(&letter)));
                is_erased
            }
            Some(LoadedMessage::Event(row)) => sql::changes::erase(store, &row).await?,
            None => false,
        })
    }

    /// Deletes the originals. Returns the end of the summary, which names the copies that stay.
    pub(super) async fn erase_originals(
        &self,
        originals: &[Original],
    ) -> Result<String, AdminError> {
        let mut remarks = BTreeSet::new();
        // After a failure, each further request to the broker could wait for its time-out.
        let mut has_failed = false;
        for page in originals.chunks(MAX_IDS) {
            remarks.extend(self.erase_in_queues(page).await?);
            let mut unneeded = Vec::new();
            for original in page {
                let waiting = if original.origin.stream == STREAM {
                    erasure::delete_from_stream(self.store(), &original.origin).await?
                } else if has_failed {
                    Vec::new()
                } else {
                    self.erase_in_broker(original)
                        .await?
                        .unwrap_or_else(|remark| {
                            has_failed = true;
                            remarks.insert(remark);
                            Vec::new()
                        })
                };
                unneeded.extend(original.message_id.filter(|_| waiting.is_empty()));
                remarks.extend(waiting.iter().map(|name| {
                    format!("an original stays in its stream, because consumer `{name}` still needs it. {REPEAT} afterwards")
                }));
            }
            erasure::delete_confirmed(self.store(), &unneeded).await?;
        }
        Ok(remarks.iter().flat_map(|remark| ["; ", remark]).collect())
    }

    /// Returns the consumers that still need the original. The inner error says why the broker keeps it.
    async fn erase_in_broker(
        &self,
        original: &Original,
    ) -> Result<Result<Vec<String>, String>, AdminError> {
        if let Some(direct) = self.direct_to_change().await? {
            let erased = direct.erase(&original.origin, &original.consumer).await;
            return Ok(erased.map_err(|error| {
                format!(
                    "the originals stay in their stream: {}. {REPEAT}",
                    Chain(&error)
                )
            }));
        }
        let processes = self.own_processes().await?;
        let target = current(&processes).find_map(|process| process.description.targets.first());
        Ok(Err(
            match target
                .map(|target| &target.broker)
                .filter(|broker| !broker.is_database())
            {
                Some(broker) if broker.is_source => format!(
                    "outbox cannot delete messages in {}, so a topic, a stream or another consumer's queue there can still \
                 have the originals",
                    broker.kind
                ),
                Some(broker) => format!(
                    "the originals stay in their stream, because this tool has no connection to {broker}. {REPEAT}"
                ),
                None => format!(
                    "stream `{}` of an earlier broker can still have the originals",
                    original.origin.stream
                ),
            },
        ))
    }

    /// Deletes the cancelled messages that still wait in their consumer's queue. Returns a remark for each other queue that
    /// has a copy.
    async fn erase_in_queues(&self, originals: &[Original]) -> Result<Vec<String>, AdminError> {
        let store = self.store();
        let origins = Vec::from_iter(originals.iter().map(|original| &original.origin));
        let mut own: HashMap<_, HashMap<_, _>> = HashMap::new();
        let mut others = BTreeSet::new();
        for copy in erasure::queue_copies(store, &origins).await? {
            let is_own = originals.iter().any(|it| {
                it.origin == copy.origin && store.service.qualify(&it.consumer) == copy.queue
            });
            if is_own {
                own.entry(copy.queue)
                    .or_default()
                    .extend(copy.message_id.map(|id| (copy.seq, id)));
            } else {
                others.insert(copy.queue);
            }
        }
        for (name, messages) in own.into_iter().filter(|(_, messages)| !messages.is_empty()) {
            queue::cancelled::remove(&Queue::named(store, name), &messages).await?;
        }
        let remark = |name| {
            format!("consumer `{name}` still needs its copy, which stays until it is handled")
        };
        Ok(others.iter().map(remark).collect())
    }
}
