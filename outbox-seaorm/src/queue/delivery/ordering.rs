//! Keeps the order of keys: an ordered consumer gets one message of each ordering key at a time.
//!
//! The claimed messages of a key form a [chain](super::chain). The first message of a chain is delivered, and the later
//! ones are blocked. Settling a message releases the next message of its chain.
//!
//! A transaction that blocks a message locks the queue's row. So does one that settles the last message of a chain.
//! Therefore no message is blocked behind a message that has just been deleted. Settling any other message needs no
//! lock, because its chain continues to exist.

use std::collections::HashSet;

use outbox_core::error::StoreError;
use sea_orm::Statement;

use super::chain::{self, MAX_SCAN, ScannedMessage};
use crate::{
    db::system_transaction::SystemTransaction,
    queue::{
        claims::{self, Claim},
        consumer_queue::Queue,
        queue_row::QueueRow,
    },
};

/// The unread messages that a fetch has decided to claim.
pub(super) struct Advance {
    /// The numbers of the messages that can be delivered now.
    pub(super) deliverable: Vec<i64>,
    /// The queue's new `delivered_seq`: the last number that the claims cover, whether delivered or blocked.
    pub(super) delivered_seq: i64,
    /// The statements that insert the claims. The caller runs them.
    pub(super) claim_inserts: Vec<Statement>,
    /// The chains in which a message that can start a saga is blocked. The caller checks whether it may pass.
    pub(super) chains_with_starts: Vec<i64>,
}

/// Scans the unread messages of a locked queue until `room` of them can be delivered.
///
/// A scanned message gets a blocked claim if an earlier message with its ordering key still has a claim.
pub(super) async fn advance(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
    row: &QueueRow,
    room: i64,
) -> Result<Advance, StoreError> {
    let room = usize::try_from(room).unwrap_or_default();
    let scan_end = row.last_seq.min(row.delivered_seq.saturating_add(MAX_SCAN));

    let mut scanned_seq = row.delivered_seq;
    let mut deliverable = Vec::new();
    let mut busy_chains = HashSet::new();
    let mut new_claims = Vec::new();
    let mut chains_with_starts = Vec::new();
    while deliverable.len() < room && scanned_seq < scan_end {
        let lacking = i64::try_from(room - deliverable.len()).unwrap_or(MAX_SCAN);
        // A page is at least as long as all earlier pages together, so many blocked messages need few statements.
        let page_size = lacking
            .max(scanned_seq - row.delivered_seq)
            .min(queue.scan_page_size());
        let page_end = scan_end.min(scanned_seq + page_size);
        let page = chain::scan(queue, tx, &Vec::from_iter(scanned_seq + 1..=page_end)).await?;
        let chains = page.iter().filter_map(|message| Some(message.link?.chain));
        let first_seq = chain::of_first_claim(queue, "claim.seq");
        let with_claims = chain::evaluate(queue, tx, chains.collect(), &first_seq).await?;
        busy_chains.extend(with_claims.into_iter().map(|(chain, _)| chain));

        scanned_seq = page_end;
        for ScannedMessage { seq, link, .. } in page {
            if deliverable.len() == room {
                scanned_seq = seq - 1;
                break;
            }
            let is_first_of_chain = link.is_none_or(|link| busy_chains.insert(link.chain));
            let claim = if is_first_of_chain {
                deliverable.push(seq);
                Claim::delivered(queue, seq)
            } else {
                let start = link.filter(|link| queue.orders_sagas() && link.job_hash.is_some());
                chains_with_starts.extend(start.map(|link| link.chain));
                Claim::blocked(&queue.name, seq)
            };
            new_claims.push(claim.in_chain(link));
        }
    }
    Ok(Advance {
        deliverable,
        delivered_seq: scanned_seq,
        claim_inserts: claims::inserts(&queue.store, &new_claims),
        chains_with_starts,
    })
}

/// Returns the numbers of the blocked messages that are now first in one of `chains`. The caller must release them.
pub(super) async fn releasable(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
    chains: Vec<i64>,
) -> Result<Vec<i64>, StoreError> {
    let blocked_seq = chain::of_first_claim(
        queue,
        "CASE WHEN claim.state = 'blocked' THEN claim.seq END",
    );
    let firsts = chain::evaluate(queue, tx, chains, &blocked_seq).await?;
    Ok(firsts.into_iter().map(|(_, seq)| seq).collect())
}
