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
    store::{Move, SubjectRecord, Subscribed},
};

use crate::{
    SeaOrm,
    db::dialect::sql,
    inbox::subscriptions,
    process::loss::losses,
    queue::{
        queue_row,
        stream::counter::{self, LockedStream},
    },
};

const RECORD: &str = "record the subjects of consumers";

/// Replaces the record `old` by `new`, and copies the unhandled messages of `moves`. Returns `false` if the record has changed.
pub(crate) async fn record(
    store: &SeaOrm,
    old: &SubjectRecord,
    new: &SubjectRecord,
    moves: &[Move],
) -> Result<bool, StoreError> {
    // The positions are read before the queues, so that each message is before a position or in a queue.
    let rows = if moves.is_empty() {
        Vec::new()
    } else {
        losses(store).await?
    };
    let LockedStream { tx, counter } = counter::lock(store, RECORD).await?;
    if subscriptions::read_in(&tx).await? != *old {
        tx.rollback().await;
        return Ok(false);
    }
    let mut new = new.clone();
    for planned in moves {
        let positions = Baseline::of(rows.iter().find(|row| row.consumer == planned.from))
            .position()
            .streams;
        for entry in &mut new.0 {
            if entry.consumer == planned.to && planned.subjects.contains(&entry.subject) {
                entry.moved_at.clone_from(&positions);
            }
        }
        hand_over::copy_queue(store, &tx, counter, planned, &positions).await?;
        hand_over::copy_letters(&tx, planned).await?;
    }
    subscriptions::write(&tx, old, &new).await?;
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

/// Changes the record for an operator's command, and returns it.
pub(crate) async fn change(
    store: &SeaOrm,
    change: impl FnOnce(&mut SubjectRecord),
) -> Result<SubjectRecord, StoreError> {
    let tx = counter::lock(store, RECORD).await?.tx;
    let old = subscriptions::read_in(&tx).await?;
    let mut new = old.clone();
    change(&mut new);
    let has_lost_partner = |entry: &Subscribed| {
        new.shared_subjects(&entry.consumer).len() < old.shared_subjects(&entry.consumer).len()
    };
    let alone = Vec::from_iter(new.0.iter().map(has_lost_partner));
    for (entry, _) in new
        .0
        .iter_mut()
        .zip(alone)
        .filter(|(_, is_alone)| *is_alone)
    {
        let queue = queue_row::lock(&tx, &store.service.qualify(&entry.consumer)).await?;
        entry.aside_until = queue.map(|queue| queue.last_seq);
    }
    subscriptions::write(&tx, &old, &new).await?;
    tx.commit().await?;
    Ok(new)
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
            let forget = |recorded: &mut SubjectRecord| {
                recorded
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
