//! Passes the slot of a settled or failed message on to a blocked message of its chain.

use std::{collections::BTreeMap, time::Duration};

use outbox_core::error::StoreError;

use crate::{
    db::{
        dialect::{Fragment, sql},
        system_transaction::SystemTransaction,
    },
    queue::{claims, consumer_queue::Queue, delivery::chain, queue_row, watermark},
};

const STEP_ASIDE: &str = "let a message wait for its retry";

/// Returns the id of the chain that has the messages of `chain` that wait for a retry. The id of a chain is
/// a hash, so its bitwise complement is as unlikely to be taken as any other hash.
pub(crate) const fn side_chain(chain: i64) -> i64 {
    !chain
}

/// Returns the query for the numbers of a chain's blocked messages that meet `condition`, in their order. `chain` is an
/// SQL expression, and the query lacks its `LIMIT`.
fn blocked(queue: &Queue, chain: &Fragment, condition: &'static str) -> Fragment {
    let members = chain::members_where(queue, chain, &sql!("claim.state = 'blocked'{condition}"));
    sql!("SELECT claim.seq FROM {members} ORDER BY claim.chain, claim.seq")
}

/// Returns the numbers of up to `count` blocked messages of `chain`.
pub(crate) async fn first_blocked(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
    chain: i64,
    count: i64,
) -> Result<Vec<i64>, StoreError> {
    let waiting = blocked(queue, &sql!("${chain}"), "");
    let sql = sql!("{waiting} LIMIT ${count}");
    tx.fetch(watermark::query(queue, sql), |row| row.get("seq"))
        .await
}

/// Returns the numbers of the blocked messages that get the freed slots. `freed` has a chain once per slot. The caller
/// must release the messages.
pub(crate) async fn next_blocked(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
    freed: Vec<i64>,
) -> Result<Vec<i64>, StoreError> {
    let mut counts = BTreeMap::<i64, i64>::new();
    for chain in freed {
        *counts.entry(chain).or_default() += 1;
    }
    let waiting = blocked(queue, &sql!("wanted.chain"), "");
    // Most chains have freed one slot, or have no blocked message. One statement serves all of those.
    let first = sql!("({waiting} LIMIT 1)");
    let chains = counts.keys().copied().collect();
    let mut seqs = Vec::new();
    for (chain, seq) in chain::evaluate(queue, tx, chains, &first).await? {
        match counts.get(&chain) {
            Some(&count @ 2..) => seqs.extend(first_blocked(queue, tx, chain, count).await?),
            _ => seqs.push(seq),
        }
    }
    Ok(seqs)
}

/// Moves the message `seq` from `chain` to the side chain, makes it due after `delay`, and passes its slot on.
///
/// A message that was never delivered gets the slot first. Otherwise failing messages, which have the lowest numbers,
/// could pass the slot among themselves.
pub(crate) async fn step_aside(
    queue: &Queue,
    seq: i64,
    chain: i64,
    delay: Duration,
) -> Result<(), StoreError> {
    let store = &queue.store;
    let tx = SystemTransaction::begin_volatile(store, STEP_ASIDE).await?;
    queue_row::lock(&tx, &queue.name).await?;
    let sql = sql!(
        "UPDATE {store.tables().queue_claim} SET chain = ${side_chain(chain)}, due_at = {store.after(delay)}, \
         running_until = NULL WHERE queue = ${queue.name} AND seq = ${seq} AND state = 'active'"
    );
    if tx.execute(store.statement(sql)).await? > 0 {
        let undelivered = blocked(queue, &sql!("wanted.chain"), " AND claim.deliveries = 0");
        let waiting = blocked(queue, &sql!("wanted.chain"), "");
        let next = sql!("COALESCE(({undelivered} LIMIT 1), ({waiting} LIMIT 1))");
        for (_, next_seq) in chain::evaluate(queue, &tx, vec![chain], &next).await? {
            tx.execute(claims::release(queue, &[next_seq])).await?;
        }
    }
    tx.commit().await?;
    queue.notify();
    Ok(())
}
