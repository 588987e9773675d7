//! Releases the blocked messages that no longer have a reason to wait.
//!
//! Such messages are left by a process with other options. A process without chains settles a message without releasing
//! the next one. A deploy can also raise a limit, or build the chains from tenants instead of keys.

use std::collections::HashMap;

use outbox_core::{broker::DeliveryMode, error::StoreError};

use super::{
    chain::{self, MAX_SCAN},
    key_limit,
};
use crate::{
    db::{dialect::sql, system_transaction::SystemTransaction},
    queue::{
        claims::{self, in_state, is_running},
        consumer_queue::Queue,
        watermark::{self, low_seq},
    },
};

const RELEASE: &str = "release messages that wait for their key";

/// A chain that has blocked messages, although it has a free slot.
struct StrandedChain {
    chain: i64,
    /// The number of the first blocked message.
    first_seq: i64,
    free_slots: i64,
}

/// Releases the stranded messages of a queue. If the consumer has no chains, those are all blocked messages.
pub(super) async fn release(queue: &Queue) -> Result<(), StoreError> {
    let store = &queue.store;
    if matches!(queue.mode, DeliveryMode::Plain | DeliveryMode::GlobalLimit) {
        let blocked_claims = in_state(queue, "blocked");
        let sql = sql!("SELECT seq FROM {blocked_claims}");
        let statement = store.statement(sql);
        let blocked = store
            .fetch(RELEASE, statement, |row| row.get("seq"))
            .await?;
        return release_all(queue, &blocked).await;
    }
    let page_size = usize::try_from(queue.scan_page_size()).unwrap_or(1);
    for page in find_chains(queue).await?.chunks(page_size) {
        release_all(queue, &releasable(queue, page).await?).await?;
    }
    Ok(())
}

async fn release_all(queue: &Queue, seqs: &[i64]) -> Result<(), StoreError> {
    for seqs in seqs.chunks(usize::try_from(MAX_SCAN).unwrap_or(1)) {
        queue
            .store
            .execute(RELEASE, claims::release(queue, seqs))
            .await?;
        queue.notify();
    }
    Ok(())
}

/// Finds the stranded chains. The query reads all claims of the queue.
async fn find_chains(queue: &Queue) -> Result<Vec<StrandedChain>, StoreError> {
    let store = &queue.store;
    let free_slots = match &queue.limits.key_limit {
        Some(limit) => sql!(
            "{limit.slots()} - COUNT(CASE WHEN due_at <= {store.now()} OR {is_running(store)} THEN 1 END)"
        ),
        // The one slot of an ordered chain is free if its first message is blocked.
        None => {
            sql!(
                "CASE WHEN MIN(seq) = MIN(CASE WHEN state = 'blocked' THEN seq END) THEN 1 ELSE 0 END"
            )
        }
    };
    let sql = sql!(
        "SELECT * FROM (\
           SELECT chain, MIN(CASE WHEN state = 'blocked' THEN seq END) AS first_seq, \
             CAST({free_slots} AS {store.dialect().bigint_type()}) AS free_slots \
           FROM {store.tables().queue_claim}{store.dialect().by_primary_key()} \
           WHERE queue = ${queue.name} AND seq >= {low_seq(queue)} GROUP BY chain\
         ) AS chains WHERE first_seq IS NOT NULL AND free_slots > 0"
    );
    let statement = watermark::query(queue, sql);
    let chains = store.fetch(RELEASE, statement, |row| {
        Ok(StrandedChain {
            chain: row.get("chain")?,
            first_seq: row.get("first_seq")?,
            free_slots: row.get("free_slots")?,
        })
    });
    chains.await
}

/// Returns the numbers of the messages to release in `chains`.
///
/// If this consumer would put a chain's first message into another chain, no settlement will ever release the next one.
/// Then all messages of the chain are released.
async fn releasable(queue: &Queue, chains: &[StrandedChain]) -> Result<Vec<i64>, StoreError> {
    let tx = SystemTransaction::begin_volatile(&queue.store, RELEASE).await?;
    let first_seqs: Vec<_> = chains.iter().map(|stranded| stranded.first_seq).collect();
    let firsts = chain::scan(queue, &tx, &first_seqs).await?.into_iter();
    let own_chains: HashMap<_, _> = firsts
        .map(|first| (first.seq, first.link.map(|link| link.chain)))
        .collect();
    let mut seqs = Vec::new();
    for stranded in chains {
        let count = match own_chains.get(&stranded.first_seq) {
            Some(own) if *own != Some(stranded.chain) => i64::MAX,
            _ => stranded.free_slots,
        };
        if count == 1 {
            seqs.push(stranded.first_seq);
        } else {
            seqs.extend(key_limit::first_blocked(queue, &tx, stranded.chain, count).await?);
        }
    }
    tx.rollback().await;
    Ok(seqs)
}
