//! Finds the *chain* of a message: the claims with the same ordering key, or with the same tenant.
//!
//! Each claim stores the hash that identifies its chain. `ordering` and `key_limit` decide which messages of a chain
//! run, and block the others.

use outbox_core::{
    Bytes,
    broker::{KeyLimit, Replace, WireMessage},
    error::StoreError,
    foreign,
    internal::SagaAddress,
    wire,
};

use super::series::{self, MAX_COMPARED_PAYLOAD};
use crate::{
    db::{
        dialect::{Fragment, Items, SqlPiece, sql},
        page::{self, PAGE_BYTES, message_size},
        system_transaction::SystemTransaction,
    },
    queue::{
        claims::ChainLink,
        consumer_queue::{MessageSize, Queue},
        message::{self, LETTERS},
        saga_mark::SagaMark,
        watermark::{self, low_seq},
    },
    state::stored::StoredMessage,
};

/// The largest number of messages that one transaction scans for deliverable ones, or that one statement releases.
pub(super) const MAX_SCAN: i64 = 500;
/// The number of messages of one scan, if it reads their payloads. The queue is locked meanwhile.
const PAGE_WITH_PAYLOADS: i64 = 64;

/// Returns the id of the chain of a message's ordering key. Returns `None` if the message has no ordering key.
///
/// The id is a hash of the consumer and the key. If two keys collide, their messages wait for each other, and each key
/// still keeps its order.
fn of_key(consumer: &str, message: &WireMessage) -> Option<i64> {
    let key = wire::ordering_key(message).ok().flatten()?;
    Some(hash(&[consumer, &key]))
}

/// Returns the id of the chain of the saga with this key. The events with that ordering key have the same chain.
pub(crate) fn of_saga(consumer: &str, key: &str) -> i64 {
    hash(&[consumer, key])
}

/// Returns the id of the chain that the message of a dead letter has had in an ordered consumer.
pub(crate) fn of_letter(consumer: &str, message: &WireMessage) -> Option<i64> {
    match SagaAddress::of_recipient(message) {
        Some(saga) if SagaAddress::of_letter(message).as_ref() == Some(&saga) => {
            Some(of_saga(consumer, &saga.key))
        }
        _ => of_key(consumer, message),
    }
}

/// Returns the mark by which claims name a saga.
pub(super) fn saga_mark(name: &str) -> SagaMark {
    SagaMark::from_hash(hash(&[name]))
}

/// Computes FNV-1a. The hash is stored in claims, so all versions of a program must compute the same value. The hasher
/// of `std` does not guarantee that.
fn hash(texts: &[&str]) -> i64 {
    let bytes = texts.iter().flat_map(|text| text.bytes().chain([0]));
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    hash.cast_signed()
}

/// A message of the queue, reduced to what decides whether it can run.
pub(super) struct ScannedMessage {
    pub(super) seq: i64,
    pub(super) link: Option<ChainLink>,
    pub(super) payload_size: u64,
}

impl Queue {
    /// Returns the id of the chain that this consumer puts a message into. With a key limit, each message has a chain.
    pub(super) fn chain_of(&self, message: &WireMessage) -> Option<i64> {
        let name = &*self.name;
        // An outcome or a deadline joins the chain of its saga, and need not have that saga's key.
        let by_key = || match self.sagas.recipient(message) {
            Some(saga) => Some(of_saga(name, &saga.key)),
            None => of_key(name, message),
        };
        match &self.limits.key_limit {
            Some(KeyLimit::PerTenant(_, tenant)) => {
                Some(hash(&[name, "tenant", tenant.read(message)]))
            }
            Some(KeyLimit::Latest(_) | KeyLimit::PerKey(_)) => {
                by_key().or_else(|| Some(hash(&[name, "type", &type_or_subject(message)])))
            }
            None => self.order.and_then(|_| by_key()),
        }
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

    /// Returns the largest number of messages that one call of [`scan`] should read.
    pub(super) fn scan_page_size(&self) -> i64 {
        if self.scans_payloads() {
            PAGE_WITH_PAYLOADS
        } else {
            MAX_SCAN
        }
    }

    /// Returns whether a scan needs each whole payload.
    fn scans_payloads(&self) -> bool {
        self.keys.is_some()
            || matches!(
                self.limits.key_limit,
                Some(KeyLimit::Latest(Replace::EqualPayload))
            )
    }
}

/// Returns the type of a message, or its subject if the message is no CloudEvent.
fn type_or_subject(message: &WireMessage) -> String {
    let event_type = wire::event_type(message);
    if event_type.is_empty() {
        return message.subject.clone();
    }
    event_type
}

/// Finds the chains of the messages `seqs`, in the order of their numbers. Reads payloads only if `key` functions or
/// `latest_per_key` need them.
pub(super) async fn scan(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
    seqs: &[i64],
) -> Result<Vec<ScannedMessage>, StoreError> {
    let size = if queue.scans_payloads() {
        message_size(&queue.store)
    } else {
        sql!("LENGTH(headers)")
    };
    let share = PAGE_BYTES / seqs.len().max(1);
    let small = sql!("{queue.has_seq(seqs)} AND {size} <= ${share as u64}");
    let mut scanned = scan_where(queue, tx, small).await?;
    scanned.sort_by_key(|message| message.seq);
    let mut others = seqs.to_vec();
    others.retain(|seq| {
        scanned
            .binary_search_by_key(seq, |message| message.seq)
            .is_err()
    });
    if others.is_empty() {
        return Ok(scanned);
    }
    let large = tx
        .fetch(queue.select_sizes(&others, &size), MessageSize::read)
        .await?;
    for page in page::split(&large, PAGE_BYTES, |size| size.bytes) {
        let seqs = Vec::from_iter(page.iter().map(|size| size.seq));
        scanned.extend(scan_where(queue, tx, queue.has_seq(&seqs)).await?);
    }
    scanned.sort_by_key(|message| message.seq);
    Ok(scanned)
}

async fn scan_where(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
    condition: Fragment,
) -> Result<Vec<ScannedMessage>, StoreError> {
    let store = &queue.store;
    let size = store.dialect().payload_size();
    let limit = queue.limits.key_limit.as_ref();
    let compares_payloads = matches!(limit, Some(KeyLimit::Latest(_)));
    let columns = if queue.scans_payloads() {
        message::columns(store)
    } else if compares_payloads {
        sql!(
            "subject, headers, origin_stream, CASE WHEN {size} <= {MAX_COMPARED_PAYLOAD} THEN payload END AS payload"
        )
    } else {
        sql!("subject, headers, origin_stream")
    };
    let sql = sql!(
        "SELECT seq, CAST({size} AS {store.dialect().bigint_type()}) AS size, {columns} \
         FROM {store.tables().queue_message} WHERE {condition}"
    );
    let page = tx.fetch(store.statement(sql), |row| {
        let message = match queue.keys {
            Some(_) => queue.with_key(message::read(row)?).message,
            None => WireMessage {
                subject: row.get("subject")?,
                headers: message::headers(&row.get::<String>("headers")?),
                ..WireMessage::default()
            },
        };
        let is_replay = row.get::<String>("origin_stream")? == LETTERS;
        let payload: Option<Bytes> = if compares_payloads {
            row.get("payload")?
        } else {
            None
        };
        let job_hash = || {
            if queue.orders_sagas() {
                let start = queue
                    .sagas
                    .handler(&message)
                    .filter(|handler| handler.can_start);
                return start.map(|handler| saga_mark(handler.saga).of_start());
            }
            // Each other consumer with chains stores the series' hash, so that a later deploy with `latest_per_key` finds it.
            series::hash(&message, payload.as_deref(), limit).filter(|_| !is_replay)
        };
        let link = queue.chain_of(&message).map(|chain| ChainLink {
            chain,
            job_hash: job_hash(),
        });
        let seq = row.get("seq")?;
        if let Some(link) = link {
            queue.chain_watermarks.lock().check(link.chain, seq);
        }
        Ok(ScannedMessage {
            seq,
            link,
            payload_size: row.get("size")?,
        })
    });
    page.await
}

/// Returns the SQL after `FROM` that selects the claims of one chain, as `claim`. `chain` is the SQL expression for the
/// chain's id.
fn members(queue: &Queue, chain: &Fragment) -> Fragment {
    let claims = &queue.store.tables().queue_claim;
    let by_chain = queue.store.dialect().by_index(claims, "chain");
    sql!(
        "{claims} AS claim{by_chain} WHERE claim.chain = {chain} AND claim.seq >= {low_seq(queue)}"
    )
}

/// Returns the SQL of [`members`] for those claims that also meet `condition`.
///
/// The `CASE` makes PostgreSQL expect that nearly all claims meet the condition. If it expected few, it would read and
/// sort the whole chain to find the first one.
pub(super) fn members_where(queue: &Queue, chain: &Fragment, condition: &Fragment) -> Fragment {
    sql!("{members(queue, chain)} AND CASE WHEN {condition} THEN 1 END IS NOT NULL")
}

/// Returns a subquery for [`evaluate`] that evaluates the SQL expression `value` for the first claim of a chain.
/// In `value`, that claim is called `claim`.
pub(super) fn of_first_claim(queue: &Queue, value: impl SqlPiece) -> Fragment {
    let members = members(queue, &sql!("wanted.chain"));
    sql!(
        "(SELECT {value} FROM {members} AND claim.seq >= wanted.from_seq ORDER BY claim.chain, claim.seq LIMIT 1)"
    )
}

/// Evaluates the SQL expression `value` for each of `chains`, with one statement. Returns the chains whose value is not
/// NULL, each with its value.
///
/// In `value`, the chain's id is `wanted.chain`. A subquery should use `LIMIT` instead of
/// `EXISTS`, which PostgreSQL would turn into a join that can read the whole index.
pub(super) async fn evaluate(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
    chains: Vec<i64>,
    value: &Fragment,
) -> Result<Vec<(i64, i64)>, StoreError> {
    if chains.is_empty() {
        return Ok(Vec::new());
    }
    let store = &queue.store;
    let chain_watermarks = queue.chain_watermarks.lock().of(&chains);
    let wanted = store.dialect().parameter_rows(
        "wanted",
        &[
            ("chain", Items::Numbers(chains)),
            ("from_seq", Items::Numbers(chain_watermarks)),
        ],
    );
    let mut sql = sql!("SELECT wanted.chain, {value} AS result FROM {wanted}");
    if store.dialect().has_short_path() {
        // PostgreSQL would plan each run anew, while the next message of a key waits.
        sql = sql.with_hidden_values();
    }
    let rows = tx.fetch(watermark::query(queue, sql), |row| {
        let chain: i64 = row.get("chain")?;
        let result: Option<i64> = row.get("result")?;
        Ok(result.map(|result| (chain, result)))
    });
    Ok(rows.await?.into_iter().flatten().collect())
}
