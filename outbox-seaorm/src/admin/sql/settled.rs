//! Checks which consumers have finished a message.
//!
//! A broker cannot tell this. JetStream reports only the position up to which all messages are acknowledged. A queue in
//! the database keeps a message for a moment after its commit, and for as long as its dead letter blocks its key.

use std::collections::HashMap;

use outbox_core::{broker::FoundMessage, error::StoreError};
use uuid::Uuid;

use crate::{
    SeaOrm,
    db::dialect::{Fragment, sql},
    dead_letter::read::is_own_unindexed,
};

const CHECK: &str = "check the state of messages";
/// The most ids in one statement.
const CHUNK: usize = 400;

/// The consumers of this service that have handled, replaced, discarded or dead-lettered each message.
#[derive(Debug, Default)]
pub(crate) struct Settlements(HashMap<Uuid, Vec<SettledMessage>>);

#[derive(Debug)]
struct SettledMessage {
    consumer: String,
    is_handled: bool,
}

impl Settlements {
    /// Returns the consumers whose handlers have handled the message `id`.
    pub(crate) fn handled_by(&self, id: Uuid) -> Vec<&str> {
        let handled = self.of(id).filter(|settlement| settlement.is_handled);
        handled.map(|settlement| &*settlement.consumer).collect()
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
    let mut ids: Vec<_> = messages.iter().map(|message| message.id).collect();
    ids.sort_unstable();
    ids.dedup();
    let mut settlements = Settlements::default();
    for chunk in ids.chunks(CHUNK) {
        for (id, settlement) in read(store, chunk).await? {
            settlements.0.entry(id).or_default().push(settlement);
        }
    }
    for message in messages {
        for settlement in settlements.of(message.id) {
            message
                .waits_for
                .retain(|name| *name != settlement.consumer);
        }
    }
    Ok(settlements)
}

async fn read(store: &SeaOrm, ids: &[Uuid]) -> Result<Vec<(Uuid, SettledMessage)>, StoreError> {
    let tables = store.tables();
    let ids = Fragment::list(ids);
    let is_dead = is_own_unindexed(store, "dead");
    let select = sql!(
        "SELECT message_id, consumer, CASE WHEN discarded = 0 THEN 1 ELSE 0 END AS is_handled FROM {tables.inbox} \
         WHERE message_id IN ({ids}) AND (unfinished = 0 OR discarded <> 0) \
         UNION ALL SELECT message_id, consumer, 0 FROM {tables.dead_letter} WHERE message_id IN ({ids}) AND {is_dead}"
    );
    let rows = store.fetch(CHECK, store.statement(select), |row| {
        let qualified: String = row.get("consumer")?;
        let Some(consumer) = store.service.unqualify(&qualified) else {
            return Ok(None);
        };
        let settlement = SettledMessage {
            consumer: consumer.to_owned(),
            is_handled: row.get("is_handled")?,
        };
        Ok(Some((row.get("message_id")?, settlement)))
    });
    // With `ORDER BY consumer`, the planner could read all letters in that order.
    let mut settled: Vec<_> = rows.await?.into_iter().flatten().collect();
    settled.sort_by(|(_, left), (_, right)| left.consumer.cmp(&right.consumer));
    Ok(settled)
}
