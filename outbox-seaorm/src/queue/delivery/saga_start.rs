//! Lets the start of a saga pass the messages that have arrived before it.
//!
//! A message that finds no saga keeps its position in its chain, and so blocks the later messages. Only a message that can
//! start the saga passes it:
//!
//! 1. The scan gives each claim whose message can start a saga the [mark](chain::saga_mark) of that saga.
//! 2. A message that finds no saga gives its claim the mark of a waiting message, and waits for its retry.
//!    A delivery removes that mark.
//! 3. If the first claim of a chain has such a mark, the first start of that saga is released. Steps 1 and 2 both check this
//!    under the lock of the queue's row, so the later of them finds the start.
//! 4. Settling a start makes the first message of its chain due.

use std::{collections::BTreeMap, time::Duration};

use outbox_core::error::StoreError;

use super::chain;
use crate::{
    db::{
        dialect::{Fragment, sql},
        system_transaction::SystemTransaction,
    },
    queue::{claims, consumer_queue::Queue, queue_row, saga_mark::SagaMark},
};

const WAIT: &str = "let a message wait for the start of its saga";

/// Delays the message `seq` of `chain`, and lets the first start of `saga` in that chain run.
pub(super) async fn wait(
    queue: &Queue,
    seq: i64,
    chain: i64,
    saga: &str,
    delay: Duration,
) -> Result<(), StoreError> {
    let tx = SystemTransaction::begin_volatile(&queue.store, WAIT).await?;
    queue_row::lock(&tx, &queue.name).await?;
    tx.execute(claims::await_start(
        queue,
        seq,
        chain::saga_mark(saga),
        delay,
    ))
    .await?;
    release_starts(queue, &tx, vec![chain]).await?;
    tx.commit().await?;
    queue.notify();
    Ok(())
}

/// Releases the first start in each of `chains` whose first message waits for a start. Returns whether a start was
/// released. `tx` must have locked the queue's row.
pub(super) async fn release_starts(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
    chains: Vec<i64>,
) -> Result<bool, StoreError> {
    let mut chains_by_mark = BTreeMap::<_, Vec<_>>::new();
    let awaited_start = SagaMark::awaited_start("claim.job_hash");
    for (chain, mark) in of_waiting_first(queue, tx, chains, &awaited_start).await? {
        chains_by_mark.entry(mark).or_default().push(chain);
    }
    let mut seqs = Vec::new();
    for (mark, chains) in chains_by_mark {
        let starts = chain::members_where(
            queue,
            &sql!("wanted.chain"),
            &sql!("claim.job_hash = {mark}"),
        );
        let if_blocked = sql!(
            "(SELECT CASE WHEN claim.state = 'blocked' THEN claim.seq END FROM {starts} \
             ORDER BY claim.chain, claim.seq LIMIT 1)"
        );
        let blocked = chain::evaluate(queue, tx, chains, &if_blocked).await?;
        seqs.extend(blocked.into_iter().map(|(_, seq)| seq));
    }
    Ok(!seqs.is_empty() && tx.execute(claims::release(queue, &seqs)).await? > 0)
}

/// Makes the first message of each of `chains` due, if it waits for a start. Returns whether there was such a message.
pub(super) async fn end_waits(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
    chains: Vec<i64>,
) -> Result<bool, StoreError> {
    let waiting = of_waiting_first(queue, tx, chains, &sql!("claim.seq")).await?;
    let seqs = Vec::from_iter(waiting.into_iter().map(|(_, seq)| seq));
    Ok(!seqs.is_empty() && tx.execute(claims::end_wait_for_start(queue, &seqs)).await? > 0)
}

/// Returns the chains whose first message waits for a start, each with the SQL expression `value` for that claim `claim`.
async fn of_waiting_first(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
    chains: Vec<i64>,
    value: &Fragment,
) -> Result<Vec<(i64, i64)>, StoreError> {
    let awaits_start = SagaMark::awaits_start("claim.job_hash");
    let if_waiting = sql!("CASE WHEN {awaits_start} THEN {value} END");
    chain::evaluate(
        queue,
        tx,
        chains,
        &chain::of_first_claim(queue, &if_waiting),
    )
    .await
}
