//! The order of keys: an ordered consumer gets one message of each ordering key at a time.
//!
//! The messages of a key form a chain. When the consumer reads a message, its claim records the chain. The first message of a
//! chain is delivered. The others are blocked. When a message is settled, the next one of
//! its chain is released.
//!
//! Blocking a message locks the queue's row, and so does settling the last message of a chain. So no message is blocked behind one that is gone.
//! Settling any other message needs no lock, because its chain stays.

use std::collections::HashSet;

use outbox_core::{broker::WireMessage, error::StoreError, foreign, wire};
use sea_orm::Statement;

use crate::{
    db::{dialect::Items, system_transaction::SystemTransaction},
    queue::{
        claims::{Claim, claims, in_state},
        consumer_queue::Queue,
        message,
        watermark::low_seq,
    },
    state::stored::StoredMessage,
};

const RELEASE: &str = "release messages that wait for their key";
/// How many messages are looked through with one transaction, if most of them are blocked.
const LOOK: i64 = 500;
/// How many of them one statement reads, if `key` functions need their payloads.
const PAYLOADS: i64 = 32;

/// The number of a message's chain; `None` if it has no key. Two keys may have the same number: then they wait for each other.
pub(crate) fn chain(consumer: &str, message: &WireMessage) -> Option<i64> {
    Some(hash(&[consumer, &wire::ordering_key(message).ok()??]).cast_signed())
}

/// FNV-1a. All builds have to find the same number.
fn hash(texts: &[&str]) -> u64 {
    let bytes = texts.iter().flat_map(|text| text.bytes().chain([0]));
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

/// The result of [`advance`].
pub(crate) struct Advance {
    /// Those that can be delivered.
    pub(crate) free: Vec<i64>,
    /// The last one that was looked at.
    pub(crate) last: i64,
    /// The statements that record the claims.
    pub(crate) claims: Vec<Statement>,
}

/// Looks for up to `room` messages after `delivered` that can be delivered, and blocks those between them that cannot. The
/// queue's row is locked.
pub(crate) async fn advance(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
    room: i64,
    delivered: i64,
    stored: i64,
) -> Result<Advance, StoreError> {
    let name = queue.name.as_ref();
    let (columns, page) = match queue.keys {
        Some(_) => (message::columns(&queue.store), PAYLOADS),
        None => ("subject, headers".to_owned(), LOOK),
    };
    let sql = format!(
        "SELECT seq, {columns} FROM {} WHERE queue = ? AND seq BETWEEN ? AND ? ORDER BY seq",
        queue.store.tables().queue_message
    );
    let room = usize::try_from(room).unwrap_or_default();
    let end = stored.min(delivered.saturating_add(LOOK));
    let (mut free, mut last) = (Vec::new(), delivered);
    let (mut taken, mut claimed) = (HashSet::new(), Vec::new());
    while free.len() < room && last < end {
        // More at a time if many are blocked.
        let missing = i64::try_from(room - free.len()).unwrap_or(LOOK);
        let to = end.min(last + missing.max(last - delivered).min(page));
        let values = vec![name.into(), (last + 1).into(), to.into()];
        let messages = tx.fetch(queue.store.sql(&sql, values), |row| {
            let message = match queue.keys {
                Some(_) => queue.with_key(message::read(row)?).message,
                None => WireMessage {
                    subject: row.get("subject")?,
                    headers: message::headers(&row.get::<String>("headers")?),
                    ..WireMessage::default()
                },
            };
            Ok((row.get::<i64>("seq")?, chain(name, &message)))
        });
        let messages = messages.await?;
        let chains = messages.iter().filter_map(|(_, chain)| *chain).collect();
        taken.extend(not_empty(queue, tx, chains).await?);
        last = to;
        for (seq, chain) in messages {
            if free.len() == room {
                last = seq - 1;
                break;
            }
            let blocked = chain.is_some_and(|chain| !taken.insert(chain));
            if !blocked {
                free.push(seq);
            }
            claimed.push(Claim::ordered(queue, seq, chain, blocked));
        }
    }
    Ok(Advance {
        free,
        last,
        claims: claims(&queue.store, &claimed),
    })
}

/// The subquery for a `value` of the first claim `f` of the chain `r.a`. Its parameter is the queue's name.
///
/// It takes one step into the index per chain. PostgreSQL turns `EXISTS` into a join, which can read the whole index.
fn of_first_claim(queue: &Queue, value: &str) -> String {
    let claims = &queue.store.tables().queue_claim;
    format!(
        "(SELECT {value} FROM {claims} AS f{} WHERE f.chain = r.a AND f.seq >= {} ORDER BY f.chain, f.seq LIMIT 1)",
        queue.store.dialect().by_index(claims, "chain"),
        low_seq(&queue.store)
    )
}

/// Those of these chains that have messages.
async fn not_empty(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
    chains: Vec<i64>,
) -> Result<Vec<i64>, StoreError> {
    if chains.is_empty() {
        return Ok(chains);
    }
    let (these, mut values) = queue
        .store
        .dialect()
        .parameter_rows(&[Items::Numbers(chains)]);
    values.push(queue.name.as_ref().into());
    let first = of_first_claim(queue, "f.seq");
    let sql = format!("SELECT r.a AS chain FROM {these} WHERE {first} IS NOT NULL");
    tx.fetch(queue.store.sql(&sql, values), |row| row.get("chain"))
        .await
}

/// The first message of each of these chains if it is blocked. The caller releases them.
pub(crate) async fn blocked(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
    chains: Vec<i64>,
) -> Result<Vec<i64>, StoreError> {
    if chains.is_empty() {
        return Ok(chains);
    }
    let (these, mut values) = queue
        .store
        .dialect()
        .parameter_rows(&[Items::Numbers(chains)]);
    values.insert(0, queue.name.as_ref().into());
    let first = of_first_claim(queue, "CASE WHEN f.state = 'blocked' THEN f.seq END");
    let sql = format!("SELECT {first} AS seq FROM {these}");
    let heads = tx.fetch(queue.store.sql(&sql, values), |row| {
        row.get::<Option<i64>>("seq")
    });
    Ok(heads.await?.into_iter().flatten().collect())
}

/// Releases messages that processes without `.ordered()` have not released. If the consumer is not ordered any more, that
/// is all of them.
pub(crate) async fn release_forgotten(queue: &Queue) -> Result<(), StoreError> {
    let claims = &queue.store.tables().queue_claim;
    let first = if queue.order.is_some() {
        format!(
            " AND seq = (SELECT f.seq FROM {claims} AS f WHERE f.chain = c.chain ORDER BY f.chain, f.seq LIMIT 1)"
        )
    } else {
        String::new()
    };
    let blocked = in_state(&queue.store, "blocked");
    let sql = format!("SELECT seq FROM {blocked}{first}");
    let statement = queue.store.sql(&sql, vec![queue.name.as_ref().into()]);
    let seqs: Vec<i64> = queue
        .store
        .fetch(RELEASE, statement, |row| row.get("seq"))
        .await?;
    for seqs in seqs.chunks(usize::try_from(LOOK).unwrap_or_default()) {
        let release = queue.release(seqs);
        queue.store.execute(RELEASE, release).await?;
        queue.notify();
    }
    Ok(())
}

impl Queue {
    /// Blocked messages are delivered next.
    pub(crate) fn release(&self, seqs: &[i64]) -> Statement {
        let (these, values) = self.these(seqs);
        let sql = format!(
            "UPDATE {} SET state = 'active', due_at = {} WHERE {these} AND state = 'blocked'",
            self.store.tables().queue_claim,
            self.store.now()
        );
        self.store.sql(&sql, values)
    }

    /// Applies the `key` function to a message of the broker in the database, whose relay does not have the function.
    /// The transfer has applied it to the messages of other brokers.
    pub(crate) fn with_key(&self, mut stored: StoredMessage) -> StoredMessage {
        if let Some(keys) = self
            .keys
            .as_ref()
            .filter(|_| stored.origin.stream == message::STREAM)
        {
            foreign::normalize(&mut stored.message, &stored.origin);
            keys.apply(&mut stored.message, &stored.origin);
        }
        stored
    }
}
