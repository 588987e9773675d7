//! Claims the next messages of a queue with a transaction, and reads them. This general path works on every database.
//!
//! A fetch reads the queue's row without a lock, plans what to claim, claims it, and then reads the messages.

use std::{collections::HashMap, time::Duration};

use outbox_core::{
    broker::DeliveryMode,
    error::{StoreError, StoreErrorKind},
};
use tokio::time::Instant;

use super::{
    ordering::{self, Advance},
    read::{FETCH, read_claimed},
    saga_start, slots,
};
use crate::{
    db::{clock::to_duration, dialect::sql, error::refused, system_transaction::SystemTransaction},
    queue::{
        claims::{self, Claim, first_due},
        consumer_queue::Queue,
        queue_row::{self, QueuePosition, QueueRow, QueueState},
        stream::backfill,
        watermark,
    },
    state::stored::ClaimedMessage,
};

const READ_STATUS: &str = "look into a queue";
/// A process prefetches at most one sixteenth of the unread messages, so that other processes get messages too.
pub(super) const PREFETCH_DIVISOR: i64 = 16;
/// Messages with more bytes of payload are not prefetched, which bounds the memory of the buffer.
pub(super) const MAX_PREFETCH_PAYLOAD: usize = 64 << 10;

/// The messages that a subscription wants from one fetch.
#[derive(Debug, Clone, Copy)]
pub(super) struct FetchRequest {
    /// The number of messages that the pull waits for.
    pub(super) demand: usize,
    /// The fetch may claim up to this number instead, if the queue has a backlog of small messages.
    pub(super) prefetch: usize,
    /// If this flag is set, the fetch skips due redeliveries, which otherwise come before new messages.
    pub(super) new_only: bool,
}

/// The messages that a fetch has claimed, and what the fetch has learnt about the queue.
#[derive(Debug)]
pub(super) struct FetchOutcome {
    pub(super) messages: Vec<ClaimedMessage>,
    /// A time just before the claims were written. A claim expires after the ack wait, and a subscription that counts
    /// from this time never takes an expired claim for a valid one.
    pub(super) claimed_at: Instant,
    /// The queue has further unread messages, or its backfill is unfinished.
    pub(super) has_more: bool,
    /// The queue had unread messages, but the fetch has claimed only redeliveries.
    pub(super) starved_new: bool,
    /// If all slots of `global_concurrency` are taken, this is the time until the first of them expires.
    pub(super) full_for: Option<Duration>,
    /// The time until the first claim is due, as read before this fetch added its claims.
    pub(super) due_in: Option<Duration>,
    /// The queue's `last_seq`, if no message is unread and no message can be redelivered. Otherwise `None`. While
    /// `last_seq` keeps this value, a poll knows that there is nothing to fetch.
    pub(super) settled_seq: Option<i64>,
}

/// The state of a queue before a fetch, read without a lock.
pub(super) struct QueueStatus {
    pub(super) row: QueueRow,
    /// The time until the first active claim is due. It is `None` if the queue has no active claim.
    pub(super) due_in: Option<Duration>,
}

impl QueueStatus {
    pub(super) fn has_due_claim(&self) -> bool {
        self.due_in == Some(Duration::ZERO)
    }

    pub(super) fn needs_backfill_step(&self) -> bool {
        match self.row.state {
            QueueState::Live => false,
            QueueState::Rewinding => true,
            QueueState::Backfilling => self.row.unread() < backfill::PAGE,
        }
    }
}

/// The kinds of messages that a fetch claims.
#[derive(Clone, Copy)]
enum FetchScope {
    New,
    Due,
    DueThenNew,
}

/// The result of the transaction of a fetch.
struct NewClaims {
    /// A map from the `seq` of each claimed message to its count of deliveries, including this one.
    deliveries: HashMap<i64, i64>,
    claimed_at: Instant,
    full_for: Option<Duration>,
}

/// The unread messages that a fetch has claimed.
#[derive(Default)]
struct ClaimedUnread {
    /// The numbers of the messages that can be delivered.
    deliverable: Vec<i64>,
    /// The start of a saga has passed a waiting message, and is due for the next fetch.
    has_released_start: bool,
}

/// Claims and reads the messages for `request`. Continues the queue's backfill first, if the queue runs low.
pub(super) async fn fetch(
    queue: &Queue,
    request: FetchRequest,
) -> Result<FetchOutcome, StoreError> {
    let mut status = read_status(queue).await?;
    if status.needs_backfill_step() {
        backfill::step(&queue.store, &queue.name).await?;
        status = read_status(queue).await?;
    }
    let unread = status.row.unread();
    if unread <= 0 && !status.has_due_claim() {
        return Ok(nothing_to_claim(queue, &status));
    }

    let limit = choose_limit(queue, &status.row, request).await?;
    let scope = choose_scope(&status, request, limit);
    // This token tells the test kit that work is in flight, until each message has a token too. Without it, the test
    // kit would see only the claim, and conclude that the message waits for a retry.
    let _in_flight = queue.store.inner.in_flight.clone();
    let claims = claim(queue, scope, limit).await?;
    // The messages can be large, so they are read after the commit has released the locks.
    let messages = read_claimed(queue, &claims.deliveries).await?;

    let left_all_unread = unread > 0 && !messages.iter().any(ClaimedMessage::is_first_delivery);
    Ok(FetchOutcome {
        starved_new: left_all_unread && !messages.is_empty(),
        messages,
        claimed_at: claims.claimed_at,
        full_for: claims.full_for,
        has_more: unread > limit || left_all_unread || status.row.state != QueueState::Live,
        due_in: status.due_in,
        settled_seq: None,
    })
}

/// Reads the queue's row and the due time of its first claim. Fails if an operator has removed the queue or a subject.
pub(super) async fn read_status(queue: &Queue) -> Result<QueueStatus, StoreError> {
    let store = &queue.store;
    let read_at = store.now_micros();
    let sql = sql!(
        "SELECT {queue_row::COLUMNS}, {read_at} AS read_at, {first_due(queue)} AS first_due \
         FROM {watermark::own_row(queue)}"
    );
    let name = queue.name.as_ref();
    let status = store.fetch_one(READ_STATUS, watermark::query(queue, sql), |row| {
        let now: i64 = row.get("read_at")?;
        let due_at: Option<i64> = row.get("first_due")?;
        Ok(QueueStatus {
            row: QueueRow::read(row)?,
            due_in: due_at.map(|due_at| to_duration(due_at - now)),
        })
    });
    match status.await? {
        Some(status) if status.row.has_subjects(&queue.subjects) => Ok(status),
        _ => {
            // The error makes the runtime subscribe again, which restores the queue and its subjects.
            let message = format!(
                "the queue `{name}` or one of its subjects was removed, and is added again"
            );
            Err(refused(StoreErrorKind::Other, READ_STATUS, message))
        }
    }
}

/// Returns the outcome for a queue that has neither an unread message nor a due claim.
pub(super) fn nothing_to_claim(queue: &Queue, status: &QueueStatus) -> FetchOutcome {
    // A queue with chains can have blocked messages without an active claim. An operator or a repair releases them.
    let has_no_claims = status.due_in.is_none()
        && matches!(queue.mode, DeliveryMode::Plain | DeliveryMode::GlobalLimit);
    let is_settled = status.row.is_drained() || has_no_claims;
    FetchOutcome {
        messages: Vec::new(),
        claimed_at: Instant::now(),
        has_more: status.row.state != QueueState::Live,
        starved_new: false,
        full_for: None,
        due_in: status.due_in,
        settled_seq: is_settled.then_some(status.row.last_seq),
    }
}

/// Returns the number of messages to claim: the pull's demand, or more if prefetching is worthwhile.
async fn choose_limit(
    queue: &Queue,
    row: &QueueRow,
    request: FetchRequest,
) -> Result<i64, StoreError> {
    let signed = |count| i64::try_from(count).unwrap_or(i64::MAX);
    let demand = signed(request.demand);
    let prefetch = signed(request.prefetch).min(row.unread() / PREFETCH_DIVISOR);
    if prefetch > demand && are_small(queue, row.delivered_seq, prefetch).await? {
        return Ok(prefetch);
    }
    Ok(demand)
}

fn choose_scope(status: &QueueStatus, request: FetchRequest, limit: i64) -> FetchScope {
    let claims_due = status.has_due_claim() && !request.new_only && limit > 0;
    if !claims_due {
        FetchScope::New
    } else if status.row.unread() > 0 {
        FetchScope::DueThenNew
    } else {
        FetchScope::Due
    }
}

/// Returns whether all of the `count` messages after `delivered_seq` are small enough to be prefetched.
async fn are_small(queue: &Queue, delivered_seq: i64, count: i64) -> Result<bool, StoreError> {
    let store = &queue.store;
    // The bounds of `seq` are parameters. If the query took them from a join with the queue's row instead, PostgreSQL
    // could read the whole queue.
    let sql = sql!(
        "SELECT COUNT(*) AS large FROM {store.tables().queue_message} \
         WHERE queue = ${queue.name} AND seq BETWEEN ${delivered_seq + 1} AND ${delivered_seq + count} \
         AND LENGTH(payload) > {MAX_PREFETCH_PAYLOAD}"
    );
    let large = store.fetch_one(FETCH, store.statement(sql), |row| row.get::<u64>("large"));
    Ok(large.await? == Some(0))
}

/// Claims up to `limit` messages with one transaction.
async fn claim(queue: &Queue, scope: FetchScope, limit: i64) -> Result<NewClaims, StoreError> {
    let store = &queue.store;
    // The commit need not be durable. If a crash of the database loses a claim, the message is delivered twice, and
    // the inbox drops the copy.
    let tx = SystemTransaction::begin_volatile(store, FETCH).await?;
    // Only new messages and slots need the queue's lock. Any other fetch with due claims does not wait for that lock,
    // because the processes of an ordered consumer would otherwise wait for each other with each released message.
    let locked_row = match (queue.mode, scope) {
        (DeliveryMode::Plain | DeliveryMode::Ordered, FetchScope::Due) => None,
        (DeliveryMode::Plain | DeliveryMode::Ordered, FetchScope::DueThenNew) => {
            queue_row::try_lock(&tx, &queue.name).await?
        }
        _ => queue_row::lock(&tx, &queue.name).await?,
    };
    let claimed_at = Instant::now();
    let free = slots::free(queue, &tx).await?;
    let limit = free.room(limit);
    let mut deliveries = match scope {
        FetchScope::Due | FetchScope::DueThenNew if limit > 0 => {
            claim_due(queue, &tx, limit).await?
        }
        _ => HashMap::new(),
    };
    let room = limit - i64::try_from(deliveries.len()).unwrap_or(i64::MAX);
    let new = match locked_row {
        Some(row) if room > 0 && row.state != QueueState::Rewinding => {
            claim_new(queue, &tx, &row, room).await?
        }
        _ => ClaimedUnread::default(),
    };
    deliveries.extend(new.deliverable.into_iter().map(|seq| (seq, 1)));
    tx.commit().await?;
    if new.has_released_start {
        queue.notify();
    }
    Ok(NewClaims {
        full_for: free.full_for(deliveries.len()),
        deliveries,
        claimed_at,
    })
}

/// Claims up to `limit` messages whose claims are due, by making those claims due again after the ack wait. Returns a
/// map from each message's `seq` to its count of deliveries, including this one.
async fn claim_due(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
    limit: i64,
) -> Result<HashMap<i64, i64>, StoreError> {
    let store = &queue.store;
    // Locked claims are skipped. Another transaction is deleting or postponing such a claim, so it would no longer be
    // due after a wait for the lock.
    let skip_locked = store.dialect().skip_locked();
    let select = sql!(
        "SELECT seq, deliveries FROM {claims::due(queue)} ORDER BY due_at LIMIT ${limit}{skip_locked}"
    );
    let due = tx.fetch(store.statement(select), |row| {
        Ok((row.get("seq")?, row.get::<i64>("deliveries")? + 1))
    });
    let deliveries: HashMap<i64, i64> = due.await?.into_iter().collect();
    if !deliveries.is_empty() {
        let seqs: Vec<_> = deliveries.keys().copied().collect();
        tx.execute(claims::deliver(queue, &seqs)).await?;
    }
    Ok(deliveries)
}

/// Claims unread messages of a locked queue, until `room` of them can be delivered.
async fn claim_new(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
    row: &QueueRow,
    room: i64,
) -> Result<ClaimedUnread, StoreError> {
    let advance = match queue.mode {
        DeliveryMode::Ordered | DeliveryMode::OrderedWithGlobalLimit => {
            ordering::advance(queue, tx, row, room).await?
        }
        _ => advance_unordered(queue, row, room),
    };
    if advance.delivered_seq > row.delivered_seq {
        let position = QueuePosition {
            name: &queue.name,
            last_seq: row.last_seq,
            delivered_seq: advance.delivered_seq,
        };
        let mut statements = advance.claim_inserts;
        statements.push(queue_row::set_positions(&queue.store, &[position]));
        tx.execute_all(statements).await?;
    }
    Ok(ClaimedUnread {
        deliverable: advance.deliverable,
        has_released_start: saga_start::release_starts(queue, tx, advance.chains_with_starts)
            .await?,
    })
}

/// Chooses the next `room` messages. A queue numbers its messages consecutively, so no statement has to find them.
fn advance_unordered(queue: &Queue, row: &QueueRow, room: i64) -> Advance {
    let delivered_seq = row.last_seq.min(row.delivered_seq.saturating_add(room));
    let deliverable: Vec<_> = (row.delivered_seq + 1..=delivered_seq).collect();
    let new_claims: Vec<_> = deliverable
        .iter()
        .map(|seq| Claim::delivered(queue, *seq))
        .collect();
    Advance {
        deliverable,
        delivered_seq,
        claim_inserts: claims::inserts(&queue.store, &new_claims),
        chains_with_starts: Vec::new(),
    }
}
