//! Checks which consumers have finished a message.
//!
//! A broker cannot tell this. JetStream reports only the position up to which all messages are acknowledged. A queue in
//! the database keeps a message for a moment after its commit, and for as long as its dead letter blocks its key.

use std::collections::HashMap;

use outbox_core::{broker::FoundMessage, error::StoreError};
use uuid::Uuid;

use crate::{
    SeaOrm,
    db::dialect::{Fragment, padded, sql},
    dead_letter::read::is_own_unindexed,
    inbox::replaced::REPLACED,
    job::JobState,
};

const CHECK: &str = "check the state of messages";
/// The most ids in one statement.
const CHUNK: usize = 256;

/// The consumers of this service that have handled, replaced, cancelled or dead-lettered each message.
#[derive(Debug, Default)]
pub(crate) struct Settlements(HashMap<Uuid, Vec<SettledMessage>>);

#[derive(Debug)]
struct SettledMessage {
    consumer: String,
    state: JobState,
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
            for (id, settlement) in read(store, chunk).await? {
                settlements.0.entry(id).or_default().push(settlement);
            }
        }
        Ok(settlements)
    }

    /// Returns the consumers in which the message `id` has ended with `state`.
    pub(crate) fn consumers(&self, id: Uuid, state: JobState) -> Vec<&str> {
        let in_state = self.of(id).filter(|settlement| settlement.state == state);
        in_state.map(|settlement| &*settlement.consumer).collect()
    }

    /// Returns how the message `id` has ended in `consumer`, or `None` if it has not.
    pub(crate) fn state(&self, id: Uuid, consumer: &str) -> Option<JobState> {
        let own = self
            .of(id)
            .find(|settlement| settlement.consumer == consumer);
        own.map(|settlement| settlement.state)
    }

    fn of(&self, id: Uuid) -> impl Iterator<Item = &SettledMessage> {
        self.0.get(&id).into_iter().flatten()
    }
}

/// Removes from each message's `waits_for` the consumers that have finished the message.
pub(crate) async fn check_waits(
    store: &SeaOrm,
    messages: &mut [FoundMessage],
) -> Result<Settlements, StoreError> {
    let ids = Vec::from_iter(messages.iter().map(|message| message.id));
    let settlements = Settlements::read(store, ids).await?;
    for FoundMessage { id, waits_for, .. } in messages {
        waits_for.retain(|consumer| settlements.state(*id, consumer).is_none());
    }
    Ok(settlements)
}

async fn read(store: &SeaOrm, ids: &[Uuid]) -> Result<Vec<(Uuid, SettledMessage)>, StoreError> {
    let tables = store.tables();
    let ids = Fragment::list(padded(ids));
    let is_dead = is_own_unindexed(store, "dead");
    let select = sql!(
        "SELECT message_id, consumer, CASE WHEN discarded = 0 THEN 1 ELSE 0 END AS is_done, \
         CASE WHEN discarded = {REPLACED} THEN 1 ELSE 0 END AS is_replaced, 0 AS is_dead FROM {tables.inbox} \
         WHERE message_id IN ({ids}) AND (unfinished = 0 OR discarded <> 0) \
         UNION ALL SELECT message_id, consumer, 0, 0, 1 FROM {tables.dead_letter} WHERE message_id IN ({ids}) AND {is_dead}"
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
        let consumer = consumer.to_owned();
        Ok(Some((
            row.get("message_id")?,
            SettledMessage { consumer, state },
        )))
    });
    // With `ORDER BY consumer`, the planner could read all letters in that order.
    let mut settled: Vec<_> = rows.await?.into_iter().flatten().collect();
    settled.sort_by(|(_, left), (_, right)| left.consumer.cmp(&right.consumer));
    Ok(settled)
}
