//! Deletes the letters of handled replays in batches.
//!
//! A batch takes only letters that block no key, so it needs no lock on their queue.

use std::time::Duration;

use outbox_core::{broker::Replayed, error::StoreError};

use crate::{
    SeaOrm,
    db::{
        batches::Batches,
        dialect::{Fragment, padded, sql},
        index_scan::unindexed,
        system_transaction::SystemTransaction,
    },
    dead_letter::resolve,
};

const DELETE: &str = "delete replayed dead letters";
const MAX_BATCH: usize = 256;
/// The pause in which the next batch grows. The executor has released its permits before it acknowledges.
const PAUSE: Duration = Duration::from_millis(20);

/// The task that deletes letters. It answers `false` unless all letters of a batch are gone.
pub(super) type HandledReplays = Batches<Replayed, bool>;

pub(super) fn start(store: &SeaOrm) -> HandledReplays {
    let store = store.clone();
    Batches::new(MAX_BATCH, PAUSE, move |replays: Vec<Replayed>| {
        let store = store.clone();
        async move {
            let count = replays.len();
            vec![
                delete(&store, replays)
                    .await
                    .is_ok_and(|deleted| deleted == count as u64);
                count
            ]
        }
    })
}

async fn delete(store: &SeaOrm, mut replays: Vec<Replayed>) -> Result<u64, StoreError> {
    let table = &store.tables().dead_letter;
    resolve::keep_failures(store, &replays).await;
    let tx = SystemTransaction::begin(store, DELETE).await?;
    let mut deleted = 0;
    replays.sort_by_key(|replay| replay.count);
    for equal in replays.chunk_by(|one, other| one.count == other.count) {
        let Some(Replayed { count, .. }) = equal.first() else {
            continue;
        };
        let numbers = Fragment::list(padded(equal).map(|replay| replay.number));
        let is_handled = sql!("paced_by = 0 AND replays = ${*count} AND blocking_seq IS NULL");
        let among = |further: &Fragment| {
            let condition = unindexed(&sql!("{is_handled} AND {further}"));
            sql!("number IN ({numbers}) AND {condition}")
        };
        let has_copy = sql!("has_copy = 1 AND copy_outdated_at IS NOT NULL");
        let empty = sql!(
            "UPDATE {table} SET {resolve::deletion_with_copy(store)} WHERE {among(&has_copy)}"
        );
        deleted += tx.execute(store.statement(empty)).await?;
        let lacks_copy = among(&sql!("NOT ({has_copy})"));
        deleted += tx
            .execute(store.statement(sql!("DELETE FROM {table} WHERE {lacks_copy}")))
            .await?;
    }
    tx.commit().await.map(|()| deleted)
}
