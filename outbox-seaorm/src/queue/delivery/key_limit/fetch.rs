//! The fetch of a consumer with a key limit. It reads the backlog into the chains, and then claims messages.

use std::{collections::HashMap, time::Duration};

use outbox_core::{broker::KeyLimit, error::StoreError};
use tokio::time::Instant;

use super::{admit::Admitter, gate::Room, latest};
use crate::{
    db::{dialect::sql, system_transaction::SystemTransaction},
    queue::{
        claims,
        consumer_queue::Queue,
        delivery::{
            fetch::{
                FetchOutcome, FetchRequest, PREFETCH_DIVISOR, QueueStatus, nothing_to_claim,
                read_status,
            },
            read::{FETCH, read_claimed},
            slots,
        },
        queue_row::{self, QueueState},
        stream::backfill,
    },
};

/// The longest time for which one fetch reads the backlog before it delivers messages.
const READ_AHEAD: Duration = Duration::from_millis(250);
/// The longest read ahead with `latest_per_key`. Each delivery before the backlog's end is a needless run.
const READ_AHEAD_FOR_LATEST: Duration = Duration::from_secs(10);

/// Claims and reads the messages for `request`.
pub(crate) async fn fetch(
    queue: &Queue,
    limit: &KeyLimit,
    request: FetchRequest,
) -> Result<FetchOutcome, StoreError> {
    let status = read_ahead(queue, limit).await?;
    if status.row.unread() <= 0 && !status.has_due_claim() {
        return Ok(nothing_to_claim(queue, &status));
    }
    let demand = i64::try_from(request.demand).unwrap_or(i64::MAX);
    let total = with_prefetch(queue, &status, request).await?.max(demand);

    let _in_flight = queue.store.inner.in_flight.clone();
    let tx = SystemTransaction::begin_volatile(&queue.store, FETCH).await?;
    let row = queue_row::lock(&tx, &queue.name).await?;
    let claimed_at = Instant::now();
    let free = slots::free(queue, &tx).await?;
    let room = Room {
        demand: free.room(demand),
        total: free.room(total),
    };
    let mut admitter = admitter(queue, &tx, limit, room);
    // While this fetch has waited for the lock, another process can have turned the unread messages into ready ones.
    let has_other_fetch_advanced = row
        .as_ref()
        .is_some_and(|row| row.delivered_seq != status.row.delivered_seq);
    let mut has_more =
        (status.has_due_claim() || has_other_fetch_advanced) && admitter.admit_due().await?;
    if let Some(mut row) = row {
        if row.state != QueueState::Rewinding {
            admitter.admit_unread(&mut row).await?;
        }
        has_more |= row.unread() > 0 || row.state != QueueState::Live;
    }
    has_more |= !admitter.room.is_left();
    let mut admitted = admitter.admitted;
    let replacing = match limit {
        KeyLimit::Latest(_) => latest::choose_newest(queue, &tx, &mut admitted).await?,
        _ => HashMap::new(),
    };
    tx.commit().await?;

    let deliveries = admitted
        .iter()
        .map(|message| (message.seq, message.deliveries));
    let mut messages = read_claimed(queue, &deliveries.collect()).await?;
    for message in &mut messages {
        message.replaced_series = replacing.get(&message.seq).copied();
    }
    Ok(FetchOutcome {
        full_for: free.full_for(admitted.len()),
        messages,
        claimed_at,
        has_more,
        starved_new: false,
        // The status lacks the other process's claims, so the queue is read again soon.
        due_in: if has_other_fetch_advanced {
            Some(Duration::ZERO)
        } else {
            status.due_in
        },
        settled_seq: None,
    })
}

fn admitter<'a>(
    queue: &'a Queue,
    tx: &'a SystemTransaction<'a>,
    limit: &KeyLimit,
    room: Room,
) -> Admitter<'a> {
    Admitter {
        queue,
        tx,
        slots: limit.slots(),
        room,
        admitted: Vec::new(),
    }
}

/// Puts the queue's backlog into its chains, until at most one page is unread. Returns the queue's status after that.
///
/// Each page has its own transaction, because the relay waits for the queue's lock.
async fn read_ahead(queue: &Queue, limit: &KeyLimit) -> Result<QueueStatus, StoreError> {
    let time = match limit {
        KeyLimit::Latest(_) => READ_AHEAD_FOR_LATEST,
        _ => READ_AHEAD,
    };
    let deadline = Instant::now() + time;
    let mut status = read_status(queue).await?;
    loop {
        if status.needs_backfill_step() {
            backfill::step(&queue.store, &queue.name).await?;
        } else if status.row.unread() > queue.scan_page_size()
            || status.row.state != QueueState::Live
        {
            let tx = SystemTransaction::begin_volatile(&queue.store, FETCH).await?;
            let row = queue_row::lock(&tx, &queue.name).await?;
            if let Some(mut row) = row.filter(|row| row.state != QueueState::Rewinding) {
                admitter(queue, &tx, limit, Room::NONE)
                    .admit_unread(&mut row)
                    .await?;
            }
            tx.commit().await?;
        } else {
            return Ok(status);
        }
        status = read_status(queue).await?;
        if Instant::now() >= deadline {
            return Ok(status);
        }
    }
}

/// Returns how many messages the fetch may claim if it prefetches. That is a share of the ready messages.
async fn with_prefetch(
    queue: &Queue,
    status: &QueueStatus,
    request: FetchRequest,
) -> Result<i64, StoreError> {
    if request.prefetch <= request.demand || !status.has_due_claim() {
        return Ok(0);
    }
    let store = &queue.store;
    let enough = i64::try_from(request.prefetch).unwrap_or_default() * PREFETCH_DIVISOR;
    let sql = sql!(
        "SELECT COUNT(*) AS ready FROM (SELECT due_at FROM {claims::due(queue)} ORDER BY due_at LIMIT ${enough}) AS due"
    );
    let statement = store.statement(sql);
    let ready: Option<i64> = store
        .fetch_one(FETCH, statement, |row| row.get("ready"))
        .await?;
    Ok(ready.unwrap_or_default() / PREFETCH_DIVISOR)
}
