//! Keeps the order of keys: an ordered consumer gets one message of each ordering key at a time.
//!
//! The claimed messages of a key form a *chain*, and each claim stores the hash that identifies its chain. The first
//! message of a chain is delivered, and the later ones are blocked. Settling a message releases the next message of its
//! chain.
//!
//! A transaction that blocks a message locks the queue's row. So does one that settles the last message of a chain.
//! Therefore no message is blocked behind a message that has just been deleted. Settling any other message needs no
//! lock, because its chain continues to exist.

use std::{collections::HashSet, ops::RangeInclusive};

use outbox_core::{broker::WireMessage, error::StoreError, foreign, wire};
use sea_orm::Statement;

use crate::{
    db::{
        dialect::{Fragment, Items},
        system_transaction::SystemTransaction,
    },
    queue::{
        claims::{self, Claim, in_state},
        consumer_queue::{Queue, SeqFilter},
        message,
        queue_row::QueueRow,
        watermark::low_seq,
    },
    state::stored::StoredMessage,
};

const RELEASE: &str = "release messages that wait for their key";
/// The largest number of messages that one transaction scans for deliverable ones, or that one statement releases.
const MAX_SCAN: i64 = 500;
/// The number of messages that one statement of a scan reads, if `key` functions need the payloads.
const PAGE_WITH_PAYLOADS: i64 = 32;

/// Returns the id of a message's chain, which groups the consumer's messages with one ordering key. Returns `None` if
/// the message has no ordering key.
///
/// The id is a hash of the consumer and the key. If two keys collide, their messages wait for each other, and each key
/// still keeps its order.
pub(crate) fn chain(consumer: &str, message: &WireMessage) -> Option<i64> {
    let key = wire::ordering_key(message).ok().flatten()?;
    Some(hash(&[consumer, &key]).cast_signed())
}

/// Computes FNV-1a. The hash is stored in claims, so all versions of a program must compute the same value. The hasher
/// of `std` does not guarantee that.
fn hash(texts: &[&str]) -> u64 {
    let bytes = texts.iter().flat_map(|text| text.bytes().chain([0]));
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

/// The unread messages that a fetch has decided to claim.
pub(super) struct Advance {
    /// The numbers of the messages that can be delivered now.
    pub(super) deliverable: Vec<i64>,
    /// The queue's new `delivered_seq`: the last number that the claims cover, whether delivered or blocked.
    pub(super) delivered_seq: i64,
    /// The statements that insert the claims. The caller runs them.
    pub(super) claim_inserts: Vec<Statement>,
}

/// An unread message, reduced to what decides whether it is blocked.
struct ScannedMessage {
    seq: i64,
    chain: Option<i64>,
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
    let max_page = match queue.keys {
        Some(_) => PAGE_WITH_PAYLOADS,
        None => MAX_SCAN,
    };
    let select = scan_sql(queue);
    let room = usize::try_from(room).unwrap_or_default();
    let scan_end = row.last_seq.min(row.delivered_seq.saturating_add(MAX_SCAN));

    let mut scanned_seq = row.delivered_seq;
    let mut deliverable = Vec::new();
    let mut busy_chains = HashSet::new();
    let mut new_claims = Vec::new();
    while deliverable.len() < room && scanned_seq < scan_end {
        let lacking = i64::try_from(room - deliverable.len()).unwrap_or(MAX_SCAN);
        // A page is at least as long as all earlier pages together, so many blocked messages need few statements.
        let page_size = lacking.max(scanned_seq - row.delivered_seq).min(max_page);
        let page_end = scan_end.min(scanned_seq + page_size);
        let page = scan_page(queue, tx, &select, scanned_seq + 1..=page_end).await?;
        let chains = page.iter().filter_map(|message| message.chain).collect();
        busy_chains.extend(chains_with_claims(queue, tx, chains).await?);

        scanned_seq = page_end;
        for ScannedMessage { seq, chain } in page {
            if deliverable.len() == room {
                scanned_seq = seq - 1;
                break;
            }
            let is_first_of_chain = chain.is_none_or(|chain| busy_chains.insert(chain));
            let claim = if is_first_of_chain {
                deliverable.push(seq);
                Claim::active(&queue.name, seq, queue.ack_wait)
            } else {
                Claim::blocked(&queue.name, seq)
            };
            new_claims.push(claim.in_chain(chain));
        }
    }
    Ok(Advance {
        deliverable,
        delivered_seq: scanned_seq,
        claim_inserts: claims::inserts(&queue.store, &new_claims),
    })
}

/// Returns the query of [`scan_page`]. The query reads payloads only if `key` functions need them.
fn scan_sql(queue: &Queue) -> String {
    let columns = match queue.keys {
        Some(_) => message::columns(&queue.store),
        None => "subject, headers".to_owned(),
    };
    format!(
        "SELECT seq, {columns} FROM {} WHERE queue = ? AND seq BETWEEN ? AND ? ORDER BY seq",
        queue.store.tables().queue_message
    )
}

/// Finds the chains of the messages with the numbers `seqs`.
async fn scan_page(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
    select: &str,
    seqs: RangeInclusive<i64>,
) -> Result<Vec<ScannedMessage>, StoreError> {
    let name = queue.name.as_ref();
    let values = vec![name.into(), (*seqs.start()).into(), (*seqs.end()).into()];
    let page = tx.fetch(queue.store.sql(select, values), |row| {
        let message = match queue.keys {
            Some(_) => queue.with_key(message::read(row)?).message,
            None => WireMessage {
                subject: row.get("subject")?,
                headers: message::headers(&row.get::<String>("headers")?),
                ..WireMessage::default()
            },
        };
        Ok(ScannedMessage {
            seq: row.get("seq")?,
            chain: chain(name, &message),
        })
    });
    page.await
}

/// Returns a subquery that evaluates the SQL expression `value` for the first claim of a chain. In `value`, that claim
/// is called `f`. The outer query supplies the chain as the column `r.a`. The parameter is the queue's name.
///
/// With `LIMIT 1`, the subquery reads one index entry per chain. `EXISTS` is not used, because PostgreSQL would turn it
/// into a join, which can read the whole index.
fn of_first_claim(queue: &Queue, value: &str) -> String {
    let claims = &queue.store.tables().queue_claim;
    format!(
        "(SELECT {value} FROM {claims} AS f{} WHERE f.chain = r.a AND f.seq >= {} ORDER BY f.chain, f.seq LIMIT 1)",
        queue.store.dialect().by_index(claims, "chain"),
        low_seq(&queue.store)
    )
}

/// Returns the chains among `chains` that have at least one claim.
async fn chains_with_claims(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
    chains: Vec<i64>,
) -> Result<Vec<i64>, StoreError> {
    if chains.is_empty() {
        return Ok(Vec::new());
    }
    let store = &queue.store;
    let Fragment {
        sql: chain_rows,
        mut values,
    } = store.dialect().parameter_rows(&[Items::Numbers(chains)]);
    values.push(queue.name.as_ref().into());
    let first_seq = of_first_claim(queue, "f.seq");
    let sql = format!("SELECT r.a AS chain FROM {chain_rows} WHERE {first_seq} IS NOT NULL");
    tx.fetch(store.sql(&sql, values), |row| row.get("chain"))
        .await
}

/// Returns the numbers of the blocked messages that are now first in one of `chains`. The caller must release them.
pub(super) async fn releasable(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
    chains: Vec<i64>,
) -> Result<Vec<i64>, StoreError> {
    if chains.is_empty() {
        return Ok(Vec::new());
    }
    let store = &queue.store;
    let Fragment {
        sql: chain_rows,
        mut values,
    } = store.dialect().parameter_rows(&[Items::Numbers(chains)]);
    values.insert(0, queue.name.as_ref().into());
    let blocked_seq = of_first_claim(queue, "CASE WHEN f.state = 'blocked' THEN f.seq END");
    let sql = format!("SELECT {blocked_seq} AS seq FROM {chain_rows}");
    let seqs = tx.fetch(store.sql(&sql, values), |row| row.get::<Option<i64>>("seq"));
    Ok(seqs.await?.into_iter().flatten().collect())
}

/// Releases the blocked messages that no longer have a reason to wait.
///
/// A process without `.ordered()` settles a message without releasing the next one, which leaves a blocked message
/// first in its chain. If the consumer is no longer ordered, all blocked messages are released.
pub(super) async fn release_stranded(queue: &Queue) -> Result<(), StoreError> {
    let store = &queue.store;
    let claims = &store.tables().queue_claim;
    let is_first_of_chain = match queue.order {
        Some(_) => format!(
            " AND seq = (SELECT f.seq FROM {claims} AS f WHERE f.chain = c.chain ORDER BY f.chain, f.seq LIMIT 1)"
        ),
        None => String::new(),
    };
    let blocked = in_state(store, "blocked");
    let sql = format!("SELECT seq FROM {blocked}{is_first_of_chain}");
    let statement = store.sql(&sql, vec![queue.name.as_ref().into()]);
    let stranded: Vec<i64> = store
        .fetch(RELEASE, statement, |row| row.get("seq"))
        .await?;
    for seqs in stranded.chunks(usize::try_from(MAX_SCAN).unwrap_or_default()) {
        store.execute(RELEASE, queue.release(seqs)).await?;
        queue.notify();
    }
    Ok(())
}

impl Queue {
    /// Returns the statement that makes blocked messages due now, so that any process can fetch them.
    pub(crate) fn release(&self, seqs: &[i64]) -> Statement {
        let SeqFilter { condition, values } = self.seq_filter(seqs);
        let sql = format!(
            "UPDATE {} SET state = 'active', due_at = {} WHERE {condition} AND state = 'blocked'",
            self.store.tables().queue_claim,
            self.store.now()
        );
        self.store.sql(&sql, values)
    }

    /// Applies the consumer's `key` function to a message that the relay has stored, because the relay does not know
    /// that function. A message of another broker is unchanged, because its transfer has applied the function.
    pub(super) fn with_key(&self, mut stored: StoredMessage) -> StoredMessage {
        if let Some(keys) = &self.keys
            && stored.origin.stream == message::STREAM
        {
            foreign::normalize(&mut stored.message, &stored.origin);
            keys.apply(&mut stored.message, &stored.origin);
        }
        stored
    }
}
