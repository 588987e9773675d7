//! Lets the copies of a moved handler's messages wait outside the chains of an ordered consumer.
//!
//! Such a copy keeps its number, and its claim moves to the key's side chain. So it blocks no other subject of its key, and
//! takes its place again when a rollback brings the handler back.

use std::time::Duration;

use outbox_core::{error::StoreError, subject::matches};

use super::{key_limit::side_chain, ordering};
use crate::{
    db::{dialect::sql, id_pages::MAX_IDS, system_transaction::SystemTransaction},
    queue::{claims, consumer_queue::Queue, queue_row},
};

const LEAVE: &str = "let the copy of a moved message wait";
const RETURN: &str = "return moved messages to their key";

/// Moves the claim `seq` from `chain` to the side chain, and releases the chain's next message. An active claim is due
/// after `delay`.
pub(crate) async fn leave_chain(
    queue: &Queue,
    seq: i64,
    chain: i64,
    delay: Option<Duration>,
) -> Result<(), StoreError> {
    let store = &queue.store;
    let tx = SystemTransaction::begin_volatile(store, LEAVE).await?;
    queue_row::lock(&tx, &queue.name).await?;
    let (due, state) = match delay {
        Some(delay) => (
            sql!(", due_at = {store.after(delay)}, running_until = NULL"),
            "active",
        ),
        None => (sql!(""), "dead"),
    };
    let update = sql!(
        "UPDATE {store.tables().queue_claim} SET chain = ${side_chain(chain)}{due} WHERE {queue.has_seq(&[seq])} AND state = '{state}'"
    );
    tx.execute(store.statement(update)).await?;
    let next = ordering::releasable(queue, &tx, vec![chain]).await?;
    if !next.is_empty() {
        tx.execute(claims::release(queue, &next)).await?;
    }
    tx.commit().await?;
    queue.notify();
    Ok(())
}

/// Returns the claims of the side chain to `chain`, if this process takes their subjects. Returns whether the message `seq`
/// may run afterwards.
pub(super) async fn restore_chain(queue: &Queue, seq: i64, chain: i64) -> Result<bool, StoreError> {
    let store = &queue.store;
    let tables = store.tables();
    let select = sql!(
        "SELECT claim.seq, message.subject FROM {tables.queue_claim} AS claim JOIN {tables.queue_message} AS message \
         ON message.queue = claim.queue AND message.seq = claim.seq WHERE claim.chain = ${side_chain(chain)} AND claim.queue = ${queue.name}"
    );
    let aside = store.fetch(RETURN, store.statement(select), |row| {
        let subject: String = row.get("subject")?;
        let is_taken = queue
            .subjects
            .iter()
            .any(|filter| matches(filter, &subject));
        Ok(is_taken.then_some(row.get::<i64>("seq")?))
    });
    let returning = Vec::from_iter(aside.await?.into_iter().flatten());
    let tx = match returning.is_empty() {
        // Another delivery can have restored the chain, and blocked this message, since it was fetched.
        true => return is_active(queue, seq).await,
        false => SystemTransaction::begin_volatile(store, RETURN).await?,
    };
    queue_row::lock(&tx, &queue.name).await?;
    for page in returning.chunks(MAX_IDS) {
        let update =
            sql!("UPDATE {tables.queue_claim} SET chain = ${chain} WHERE {queue.has_seq(page)}");
        tx.execute(store.statement(update)).await?;
    }
    let members = sql!(
        "SELECT seq FROM {tables.queue_claim} WHERE chain = ${chain} AND queue = ${queue.name} ORDER BY seq"
    );
    let members: Vec<i64> = tx
        .fetch(store.statement(members), |row| row.get("seq"))
        .await?;
    let Some((&first, later)) = members.split_first() else {
        tx.rollback().await;
        return Ok(false);
    };
    for page in later.chunks(MAX_IDS) {
        tx.execute(claims::block(queue, page)).await?;
    }
    tx.execute(claims::release(queue, &[first])).await?;
    tx.commit().await?;
    queue.notify();
    Ok(first == seq)
}

async fn is_active(queue: &Queue, seq: i64) -> Result<bool, StoreError> {
    let store = &queue.store;
    let select = sql!(
        "SELECT seq FROM {store.tables().queue_claim} WHERE {queue.has_seq(&[seq])} AND state = 'active'"
    );
    Ok(!store
        .query(RETURN, store.statement(select))
        .await?
        .is_empty())
}
