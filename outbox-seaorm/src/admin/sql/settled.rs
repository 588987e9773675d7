//! Checks which consumers have finished a message.
//!
//! A broker cannot tell this. JetStream reports only the position up to which all messages are acknowledged. A queue in
//! the database keeps a message for a moment after its commit, and for as long as its dead letter blocks its key.

use std::collections::{HashMap, HashSet};

use outbox_core::{broker::FoundMessage, error::StoreError, store::SubjectRecord};
use uuid::Uuid;

use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, padded, sql},
        index_scan::unindexed,
    },
    dead_letter::read::is_own_unindexed,
    inbox::{discard::can_yield, replaced::REPLACED, subscriptions},
    job::JobState,
    outbox::cancellation::{ALL_CONSUMERS, MARK, REPUBLISHED},
};

const CHECK: &str = "check the state of messages";
/// The most ids in one statement.
const CHUNK: usize = 256;

/// The consumers of this service that have handled, replaced, cancelled or dead-lettered each message.
#[derive(Debug, Default)]
pub(crate) struct Settlements {
    by_id: HashMap<Uuid, Vec<SettledMessage>>,
    /// The ids that were published again after a consumer had cancelled them.
    republished: HashSet<Uuid>,
    subscriptions: SubjectRecord,
}

#[derive(Debug)]
struct SettledMessage {
    consumer: String,
    state: JobState,
    /// The inbox row is that of a cancelled or discarded message, which a later message with its id can take over.
    can_yield: bool,
}

/// A row of `outbox_job` that records a cancellation, or the message that follows one.
struct CancellationRow {
    consumer: String,
    is_republished: bool,
    cancellation: Uuid,
}

impl Settlements {
    pub(crate) async fn read(
        store: &SeaOrm,
        ids: impl IntoIterator<Item = Uuid>,
    ) -> Result<Self, StoreError> {
        let mut ids = Vec::from_iter(ids);
        ids.sort_unstable();
        ids.dedup();
        let mut settlements = Self::default();
        for chunk in ids.chunks(CHUNK) {
            let settled = read(store, chunk).await?;
            let cancelled = settled
                .iter()
                .filter(|(_, settlement)| settlement.can_yield);
            let cancelled = Vec::from_iter(cancelled.map(|(id, _)| *id));
            let histories = cancellations(store, &cancelled).await?;
            for (id, settlement) in settled {
                let history = histories.get(&id).map_or(&[][..], Vec::as_slice);
                if history.iter().any(|row| row.is_republished) {
                    settlements.republished.insert(id);
                }
                if !settlement.can_yield || !ends_with_message(history, &settlement.consumer) {
                    settlements.by_id.entry(id).or_default().push(settlement);
                }
            }
        }
        if !settlements.by_id.is_empty() {
            settlements.subscriptions = subscriptions::read(store).await?;
        }
        Ok(settlements)
    }

    /// Returns whether an inbox row with this `id` can belong to an earlier, cancelled message.
    pub(crate) fn is_republished(&self, id: Uuid) -> bool {
        self.republished.contains(&id)
    }

    /// Returns the consumers in which the message `id` has ended with `state`.
    pub(crate) fn consumers(&self, id: Uuid, state: JobState) -> Vec<&str> {
        let in_state = self.of(id).filter(|settlement| settlement.state == state);
        in_state.map(|settlement| &*settlement.consumer).collect()
    }

    /// Returns how the message `id` has ended in `consumer`, or `None` if it has not.
    pub(crate) fn state(
        &self,
        id: Uuid,
        consumer: &str,
        subject: Option<&str>,
    ) -> Option<JobState> {
        let inboxes = match subject {
            Some(subject) => vec![self.subscriptions.inbox(consumer, subject)],
            None => self.subscriptions.inboxes_in_use(consumer),
        };
        let own = self.of(id).find(|settlement| match settlement.state {
            JobState::Dead => settlement.consumer == consumer,
            _ => inboxes.contains(&&*settlement.consumer),
        });
        own.map(|settlement| settlement.state)
    }

    fn of(&self, id: Uuid) -> impl Iterator<Item = &SettledMessage> {
        self.by_id.get(&id).into_iter().flatten()
    }
}

/// Removes from each message's `waits_for` the consumers that have finished the message.
pub(crate) async fn check_waits(
    store: &SeaOrm,
    messages: &mut [FoundMessage],
) -> Result<Settlements, StoreError> {
    let ids = Vec::from_iter(messages.iter().map(|message| message.id));
    let settlements = Settlements::read(store, ids).await?;
    for FoundMessage {
        id,
        head,
        waits_for,
        ..
    } in messages
    {
        waits_for.retain(|consumer| {
            settlements
                .state(*id, consumer, Some(&head.subject))
                .is_none()
        });
    }
    Ok(settlements)
}

async fn read(store: &SeaOrm, ids: &[Uuid]) -> Result<Vec<(Uuid, SettledMessage)>, StoreError> {
    let tables = store.tables();
    let ids = Fragment::list(padded(ids));
    let is_dead = is_own_unindexed(store, "dead");
    let select = sql!(
        "SELECT message_id, consumer, CASE WHEN discarded = 0 THEN 1 ELSE 0 END AS is_done, \
         CASE WHEN discarded = {REPLACED} THEN 1 ELSE 0 END AS is_replaced, \
         CASE WHEN {can_yield()} THEN 1 ELSE 0 END AS can_yield, 0 AS is_dead FROM {tables.inbox} \
         WHERE message_id IN ({ids}) AND (unfinished = 0 OR discarded <> 0) \
         UNION ALL SELECT message_id, consumer, 0, 0, 0, 1 FROM {tables.dead_letter} WHERE message_id IN ({ids}) AND {is_dead}"
    );
    let rows = store.fetch(CHECK, store.statement(select), |row| {
        let qualified: String = row.get("consumer")?;
        let Some(consumer) = store.service.unqualify(&qualified) else {
            return Ok(None);
        };
        let state = if row.get("is_dead")? {
            JobState::Dead
        } else {
            JobState::of_inbox_row(row)?
        };
        let settlement = SettledMessage {
            consumer: consumer.to_owned(),
            state,
            can_yield: row.get("can_yield")?,
        };
        Ok(Some((row.get("message_id")?, settlement)))
    });
    // With `ORDER BY consumer`, the planner could read all letters in that order.
    let mut settled: Vec<_> = rows.await?.into_iter().flatten().collect();
    settled.sort_by(|(_, left), (_, right)| left.consumer.cmp(&right.consumer));
    Ok(settled)
}

/// Reads the service's marks for the messages `ids`, and the records of the messages that have followed them.
async fn cancellations(
    store: &SeaOrm,
    ids: &[Uuid],
) -> Result<HashMap<Uuid, Vec<CancellationRow>>, StoreError> {
    let mut histories: HashMap<_, Vec<_>> = HashMap::new();
    if ids.is_empty() {
        return Ok(histories);
    }
    let is_wanted = unindexed(&sql!("kind IN ('{MARK}', '{REPUBLISHED}')"));
    let select = sql!(
        "SELECT message_id, consumer, kind, attempt_id FROM {store.tables().job} \
         WHERE message_id IN ({Fragment::list(padded(ids))}) AND {is_wanted}"
    );
    let rows = store.fetch(CHECK, store.statement(select), |row| {
        let qualified: String = row.get("consumer")?;
        if let Some(consumer) = store.service.unqualify(&qualified) {
            let history = histories.entry(row.get("message_id")?).or_default();
            history.push(CancellationRow {
                consumer: consumer.to_owned(),
                is_republished: row.get::<String>("kind")? == REPUBLISHED,
                cancellation: row.get("attempt_id")?,
            });
        }
        Ok(())
    });
    rows.await?;
    Ok(histories)
}

/// Returns whether a message was published after the last cancellation of its id in `consumer`.
fn ends_with_message(history: &[CancellationRow], consumer: &str) -> bool {
    let own = history
        .iter()
        .filter(|row| [consumer, ALL_CONSUMERS].contains(&row.consumer.as_str()));
    let last = own.max_by_key(|row| (row.cancellation, row.is_republished));
    last.is_some_and(|row| row.is_republished)
}
