//! Reads the messages of claims, with a bound in bytes.
//!
//! The first statement reads the messages that are small enough to fit together, which are usually all. Only larger messages
//! cost further statements.

use std::collections::HashMap;

use outbox_core::error::StoreError;

use crate::{
    db::{
        dialect::{Fragment, sql},
        page::{self, PAGE_BYTES, message_size},
    },
    queue::{
        cancelled,
        consumer_queue::{MessageSize, Queue},
        message, replays,
    },
    state::stored::ClaimedMessage,
};

pub(super) const FETCH: &str = "fetch the messages of a queue";

pub(super) struct ClaimedPage {
    /// The messages, in the order of their numbers.
    pub(super) messages: Vec<ClaimedMessage>,
    /// The numbers of the messages that did not fit, in their order.
    pub(super) unread: Vec<i64>,
}

/// Reads messages that this process has claimed, and returns those that do not fit to the queue. `deliveries` maps the `seq`
/// of each message to its count of deliveries.
pub(super) async fn read_claimed(
    queue: &Queue,
    deliveries: &HashMap<i64, i64>,
) -> Result<Vec<ClaimedMessage>, StoreError> {
    let page = read_page(queue, deliveries, PAGE_BYTES).await?;
    queue.unclaim_in_background(page.unread);
    Ok(page.messages)
}

/// Reads up to `max_bytes` of small messages, and as much of large ones.
///
/// A claim can outlive its message, if the message was settled or cancelled meanwhile. Such a claim is deleted.
pub(super) async fn read_page(
    queue: &Queue,
    deliveries: &HashMap<i64, i64>,
    max_bytes: usize,
) -> Result<ClaimedPage, StoreError> {
    let store = &queue.store;
    let size = message_size(store);
    let mut others: Vec<_> = deliveries.keys().copied().collect();
    let mut messages = Vec::new();
    if let Some(share) = max_bytes.checked_div(others.len()) {
        let small = sql!("{queue.has_seq(&others)} AND {size} <= ${share as u64}");
        messages = select(queue, deliveries, small).await?;
        others.retain(|seq| {
            messages
                .binary_search_by_key(seq, |message| message.seq)
                .is_err()
        });
    }
    let mut unread = Vec::new();
    if !others.is_empty() {
        let large = store
            .fetch(FETCH, queue.select_sizes(&others, &size), MessageSize::read)
            .await?;
        if let Some(fitting) = page::split(&large, max_bytes, |size| size.bytes).first() {
            let mut seqs = Vec::from_iter(large.iter().map(|size| size.seq));
            unread = seqs.split_off(fitting.len());
            messages.extend(select(queue, deliveries, queue.has_seq(&seqs)).await?);
            messages.sort_by_key(|message| message.seq);
        }
        others.retain(|seq| large.iter().all(|size| size.seq != *seq));
    }
    if !others.is_empty() {
        delete_orphaned_claims(queue, &others).await?;
        if messages.is_empty() {
            cancelled::skip_removed(queue).await?;
        }
    }
    replays::identify(store, &mut messages).await?;
    Ok(ClaimedPage { messages, unread })
}

async fn select(
    queue: &Queue,
    deliveries: &HashMap<i64, i64>,
    condition: Fragment,
) -> Result<Vec<ClaimedMessage>, StoreError> {
    let store = &queue.store;
    let sql = sql!(
        "SELECT {message::columns(store)}, seq FROM {store.tables().queue_message} WHERE {condition}"
    );
    let messages = store.fetch(FETCH, store.statement(sql), |row| {
        let seq = row.get("seq")?;
        let deliveries = deliveries.get(&seq).copied().unwrap_or(1);
        Ok(ClaimedMessage {
            seq,
            deliveries: deliveries.try_into().unwrap_or(1),
            stored: queue.with_key(message::read(row)?),
            in_flight: store.inner.in_flight.clone(),
            server: store.known_server(),
            replaced_series: None,
        })
    });
    let mut messages = messages.await?;
    messages.sort_by_key(|message| message.seq);
    Ok(messages)
}

/// Deletes the claims of messages that a read has not found.
async fn delete_orphaned_claims(queue: &Queue, seqs: &[i64]) -> Result<(), StoreError> {
    let store = &queue.store;
    let claims = &store.tables().queue_claim;
    let has_seq = queue.has_seq(seqs);
    // The statement checks again that each message is missing, because the read can have run on a lagging replica.
    let sql = sql!(
        "DELETE FROM {claims} WHERE {has_seq} AND NOT EXISTS (\
           SELECT 1 FROM {store.tables().queue_message} AS message \
           WHERE message.queue = {claims}.queue AND message.seq = {claims}.seq)"
    );
    store.execute(FETCH, store.statement(sql)).await?;
    Ok(())
}
