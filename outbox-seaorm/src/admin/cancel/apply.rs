//! Cancels a page of planned messages of consumers.

use std::{
    collections::{BTreeMap, HashMap},
    time::SystemTime,
};

use outbox_core::{
    broker::{DeadLetter, DeadReason},
    store::{ConsumerDescription, SubjectRecord},
    wire,
};

use crate::{
    admin::{
        error::AdminError,
        handle::Admin,
        matcher::tenant_of,
        plan::{ChangeResult, MessageLocation, PlannedMessage},
        sql::queued,
        waiting::BacklogPlace,
    },
    db::page::{self, PAGE_BYTES},
    job::{MessageState, discard::OperatorCancellation, records::Records},
    outbox::cancellation::ALL_CONSUMERS,
    queue::{self, consumer_queue::Queue},
    service_record::subscriptions,
};

/// The error in the letter of a cancelled message.
const CANCELLED_ERROR: &str = "an operator has cancelled this message";

impl Admin {
    /// Cancels `messages` for the action with this audit `entry`. Returns the result for each of them.
    pub(in crate::admin) async fn cancel_in_consumers(
        &self,
        messages: &[PlannedMessage],
        entry: i64,
    ) -> Result<Vec<ChangeResult>, AdminError> {
        let store = self.store();
        let recorded = subscriptions::read(store).await?;
        let tenant = messages.first().and_then(|message| message.only_tenant);
        let consumers = self.latest_descriptions().await?;
        let in_consumer = |consumer, inbox| OperatorCancellation {
            tenant,
            store,
            consumer,
            inbox,
            entry,
        };
        let by_consumer = by_inbox(messages, &recorded);
        for ((consumer, inbox), own) in &by_consumer {
            let seqs = Vec::from_iter(own.iter().copied().filter_map(queue_seq));
            let sizes = queued::sizes(store, consumer, &seqs).await?;
            let pages = page::split(own, PAGE_BYTES, |message| match &message.location {
                MessageLocation::Waiting(BacklogPlace::Queue(seq)) => {
                    sizes.get(seq).copied().unwrap_or_default()
                }
                MessageLocation::Waiting(BacklogPlace::Stream { size, .. }) => *size,
                _ => 0,
            });
            for page in pages {
                let ids = Vec::from_iter(page.iter().filter_map(|message| message.message_id));
                let mut letters = self.letters_of_waiting(consumer, page).await?;
                state_tenants(&consumers, consumer, &mut letters);
                self.fail_waiting_requests(&mut letters).await?;
                in_consumer(consumer, inbox).cancel(&ids, &letters).await?;
            }
        }

        let records = Records::read(
            store,
            messages.iter().filter_map(PlannedMessage::ids).collect(),
            tenant,
        )
        .await?;
        let result = |message: &PlannedMessage| {
            let Some(copy) = message.copy().filter(|copy| copy.consumer.is_some()) else {
                return ChangeResult::Requested;
            };
            match records.state(copy, MessageState::Waiting) {
                state if state.is_unfinished() => ChangeResult::Requested,
                // The row can be that of the earlier message, while this one still runs.
                MessageState::Cancelled | MessageState::Discarded | MessageState::Erased
                    if records.is_republished(copy.id) =>
                {
                    ChangeResult::Requested
                }
                MessageState::Cancelled if records.is_restorable(copy) => ChangeResult::Changed,
                MessageState::Cancelled => ChangeResult::Irreversible,
                _ => ChangeResult::Skipped,
            }
        };

        // The mark of a message that has died meanwhile would cancel its replay.
        for ((consumer, inbox), own) in by_consumer {
            let skipped = own
                .iter()
                .filter(|message| result(message) == ChangeResult::Skipped);
            let ids = Vec::from_iter(skipped.filter_map(|message| message.message_id));
            in_consumer(consumer, inbox).withdraw(&ids).await?;

            let cancelled = own.into_iter().filter(|message| {
                matches!(
                    result(message),
                    ChangeResult::Changed | ChangeResult::Irreversible
                )
            });
            if let Err(error) = self.remove_from_queue(consumer, cancelled.collect()).await {
                tracing::debug!(consumer, %error, "cancelled messages stay in the queue, until their consumer drops them");
            }
        }
        Ok(messages.iter().map(result).collect())
    }

    /// Removes `cancelled` messages from the queue of `consumer`.
    async fn remove_from_queue(
        &self,
        consumer: &str,
        cancelled: Vec<&PlannedMessage>,
    ) -> Result<(), AdminError> {
        let queued = cancelled
            .iter()
            .filter_map(|message| queue_seq(message).zip(message.message_id));
        let queued: HashMap<_, _> = queued.collect();
        if queued.is_empty() {
            return Ok(());
        }
        let descriptions = self.latest_descriptions().await?;
        // With `latest_per_key`, a later message replaces the cancelled ones of its series at once.
        let description = descriptions.get(consumer);
        if description.is_some_and(|consumer| !consumer.latest_per_key) {
            let store = self.store();
            let queue = Queue::named(store, store.service.qualify(consumer));
            queue::cancelled::remove(&queue, &queued).await?;
        }
        Ok(())
    }

    /// Reads those of `messages` that still wait at their planned places, as the letters that a restore will make of them.
    async fn letters_of_waiting(
        &self,
        consumer: &str,
        messages: &[&PlannedMessage],
    ) -> Result<Vec<DeadLetter>, AdminError> {
        let waiting = messages
            .iter()
            .filter_map(|message| match &message.location {
                MessageLocation::Waiting(place) => Some((message.message_id, place.clone())),
                _ => None,
            });
        let (ids, places): (Vec<_>, Vec<_>) = waiting.unzip();
        let loaded = self.load_waiting(consumer, places).await?;

        let mut letters = Vec::new();
        for (planned_id, stored) in ids.into_iter().zip(loaded) {
            let Some(mut stored) = stored else { continue };
            // A backfill can have given the number in the queue to another message.
            let envelope = wire::incoming(&stored.message, stored.origin.stored_at);
            if envelope.ok().map(|envelope| envelope.id) != planned_id {
                continue;
            }
            stored.message.id = planned_id;
            letters.push(DeadLetter {
                consumer: consumer.to_owned(),
                origin: stored.origin,
                message: stored.message,
                reason: DeadReason::Operator,
                error: CANCELLED_ERROR.to_owned(),
                first_error: None,
                attempts: 0,
                deliveries: 0,
                replays: 0,
                first_failed_at: None,
                dead_at: SystemTime::now(),
            });
        }
        Ok(letters)
    }
}

/// Returns the number of a message that waits in its consumer's queue.
fn queue_seq(message: &PlannedMessage) -> Option<i64> {
    match message.location {
        MessageLocation::Waiting(BacklogPlace::Queue(seq)) => Some(seq),
        _ => None,
    }
}

/// Records in each letter the tenant that `consumer` would have found in its message.
fn state_tenants(
    consumers: &BTreeMap<String, ConsumerDescription>,
    consumer: &str,
    letters: &mut [DeadLetter],
) {
    for DeadLetter { message, .. } in letters {
        let event_type = wire::event_type(message);
        let tenant = tenant_of(
            consumers,
            Some(consumer),
            &event_type,
            &message.subject,
            &message.headers,
        );
        wire::state_tenant(&mut message.headers, tenant.as_deref());
    }
}

/// Groups `messages` by their consumer and its inbox.
fn by_inbox<'a>(
    messages: &'a [PlannedMessage],
    recorded: &'a SubjectRecord,
) -> BTreeMap<(&'a str, &'a str), Vec<&'a PlannedMessage>> {
    let mut by_consumer: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for message in messages {
        let consumer = message.consumer.as_deref().unwrap_or(ALL_CONSUMERS);
        // A running or retrying message has no known subject. A mark in a further inbox of its consumer has no effect.
        let inboxes = match &message.subject {
            Some(subject) => vec![recorded.inbox(consumer, subject)],
            None => recorded.inboxes_in_use(consumer),
        };
        for inbox in inboxes {
            by_consumer
                .entry((consumer, inbox))
                .or_default()
                .push(message);
        }
    }
    by_consumer
}
