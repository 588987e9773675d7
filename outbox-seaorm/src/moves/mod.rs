//! Records the move of a handler, and finishes it.
//!
//! The new consumer gets a copy of each message that the old one has not handled. The old consumer keeps its own copies, so
//! that a rollback needs no step. The inbox that both share lets one copy have its effect.
//!
//! | a message that the old consumer has | the new consumer gets |
//! |---|---|
//! | in its queue | a copy in its queue, in the same order |
//! | as a dead letter | a *twin* of the letter, which blocks the same key |
//! | in JetStream, or in the stream of the database | the stream's messages after the old consumer's position |
//! | in RabbitMQ or Kafka | nothing, so the start refuses the move |

mod hand_over;
pub(crate) mod letters;

use outbox_core::{
    error::StoreError,
    internal::Baseline,
    store::{Component, Move, RuntimeStore, ServiceRecord, ServiceRecords, Subscribed},
};

use crate::{
    SeaOrm,
    audit::entry::AuditState,
    db::dialect::sql,
    queue::{
        queue_row,
        stream::counter::{self, LockedStream},
    },
    service_record::{self, subscriptions},
};

const RECORD: &str = "record the subjects of consumers";

/// Replaces the service's record by `new`, and copies the unhandled messages of `moves`. Returns `false` if the records are no
/// longer `old`.
pub(crate) async fn record(
    store: &SeaOrm,
    old: &ServiceRecords,
    new: &ServiceRecord,
    moves: &[Move],
) -> Result<bool, StoreError> {
    // The positions are read before the queues, so that each message is before a position or in a queue.
    let rows = if moves.is_empty() {
        Vec::new()
    } else {
        store.losses().await?
    };
    for planned in moves {
        copy_pause(store, planned).await?;
    }
    let LockedStream { tx, counter } = counter::lock(store, RECORD).await?;
    let stored = service_record::read_in(&tx).await?;
    if stored != *old {
        tx.rollback().await;
        return Ok(false);
    }
    let old = service_record::of(store, stored);
    let mut new = new.clone();
    for planned in moves {
        let positions = Baseline::of(rows.iter().find(|row| row.consumer == planned.from))
            .position()
            .streams;
        // A subject that an operator has removed from the old consumer begins at the position of its removal.
        let mut running = planned.clone();
        running.subjects.retain(|subject| {
            old.subjects
                .entry(&planned.from, subject)
                .is_none_or(|entry| !entry.is_removed)
        });
        for entry in &mut new.subjects.0 {
            if entry.consumer == planned.to && running.subjects.contains(&entry.subject) {
                entry.moved_at.clone_from(&positions);
            }
        }
        if !running.subjects.is_empty() {
            hand_over::copy_queue(store, &tx, counter, &running, &positions).await?;
        }
        hand_over::copy_letters(&tx, planned).await?;
    }
    service_record::write(&tx, &old, &new).await?;
    tx.commit().await?;
    for Move { from, to, subjects } in moves {
        tracing::info!(
            from,
            to,
            subjects = subjects.join(" "),
            "handlers have moved, and keep their inbox"
        );
        store.notify_queues(&[&store.service.qualify(to)]);
    }
    Ok(true)
}

/// Pauses the new consumer if the old one is paused, so that a deploy does not resume a handler.
async fn copy_pause(store: &SeaOrm, Move { from, to, .. }: &Move) -> Result<(), StoreError> {
    let [old, new] = [from, to].map(|name| Component::Consumer(name.clone()));
    let subject = new.to_string();
    let pauses = store.pause_entries().await?;
    let Some(pause) = pauses.iter().find(|pause| pause.subject == old.to_string()) else {
        return Ok(());
    };
    if pauses.iter().all(|pause| pause.subject != subject) {
        let entry = store
            .start_entry(&pause.operator, "pause", &subject, &pause.reason)
            .await?;
        store.pause(&new, entry).await?;
        store
            .finish_entry(
                entry,
                AuditState::Done,
                &format!("{subject} is paused, because it has handlers of the paused {old}"),
            )
            .await?;
    }
    Ok(())
}

/// Changes the service's record for an operator's command.
pub(crate) async fn change(
    store: &SeaOrm,
    change: impl FnOnce(&mut ServiceRecord),
) -> Result<(), StoreError> {
    let tx = counter::lock(store, RECORD).await?.tx;
    let old = service_record::of(store, service_record::read_in(&tx).await?);
    let mut new = old.clone();
    change(&mut new);
    let has_lost_partner = |entry: &Subscribed| {
        new.subjects.shared_subjects(&entry.consumer).len()
            < old.subjects.shared_subjects(&entry.consumer).len()
    };
    let alone = Vec::from_iter(new.subjects.0.iter().map(has_lost_partner));
    for (entry, _) in new
        .subjects
        .0
        .iter_mut()
        .zip(alone)
        .filter(|(_, is_alone)| *is_alone)
    {
        let queue = queue_row::lock(&tx, &store.service.qualify(&entry.consumer)).await?;
        entry.aside_until = queue.map(|queue| queue.last_seq);
    }
    service_record::write(&tx, &old, &new).await?;
    tx.commit().await
}

/// Settles the letters of unfinished moves, and records which queues no longer have messages from the time of a move.
pub(crate) async fn maintain(store: &SeaOrm) -> Result<(), StoreError> {
    let recorded = subscriptions::read(store).await?;
    letters::settle(store, &recorded).await?;
    for entry in &recorded.0 {
        let Some(seq) = entry.aside_until else {
            continue;
        };
        let select = sql!(
            "SELECT seq FROM {store.tables().queue_claim} WHERE queue = ${store.service.qualify(&entry.consumer)} AND seq <= ${seq} LIMIT 1"
        );
        if store
            .query(RECORD, store.statement(select))
            .await?
            .is_empty()
        {
            let forget = |record: &mut ServiceRecord| {
                record
                    .subjects
                    .0
                    .iter_mut()
                    .filter(|other| *other == entry)
                    .for_each(|entry| entry.aside_until = None);
            };
            change(store, forget).await?;
        }
    }
    Ok(())
}
