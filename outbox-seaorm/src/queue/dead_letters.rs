//! Dead letters.

use std::time::Duration;

use outbox_core::{
    broker::{DeadLetter, DeadReason, Wanted},
    error::StoreError,
};
use sea_orm::{QueryResult, Value};

use super::{
    claims::DEAD,
    consumer_queue::Queue,
    consumers::{self, locked, replays},
    message::{self, COLUMNS, WIDTH, nanos, time},
};
use crate::{
    SeaOrm,
    dialect::{Column, Items},
    rows,
    system_transaction::SystemTransaction,
};

const STORE: &str = "store a dead letter";
const LIST: &str = "list dead letters";
const REPLAY: &str = "replay a dead letter";
const DISCARD: &str = "discard a dead letter";
const RELEASE: &str = "let later messages pass a dead letter";
/// Letters that are read at a time, since they may be large.
const PAGE: usize = 32;
/// The columns of a letter besides those of its message.
const LETTER: &str =
    "number, consumer, reason, error, first_error, attempts, deliveries, first_failed_at, dead_at";

/// Stores a letter, unless it is there.
pub(super) async fn store(store: &SeaOrm, letter: &DeadLetter) -> Result<u64, StoreError> {
    let table = &store.tables().queue_dead;
    let origin = i64::try_from(letter.origin.sequence).unwrap_or(i64::MAX);
    let tx = SystemTransaction::begin(store, STORE).await?;
    // The lock keeps two letters from getting one number, and a letter from being stored twice.
    let consumers = consumers::all(store, &tx).await?;
    let sql = format!(
        "SELECT number FROM {table} WHERE consumer = ? AND origin_seq = ? AND stored_at = ?"
    );
    let stored_at = nanos(letter.origin.stored_at);
    let values = vec![
        letter.consumer.as_str().into(),
        origin.into(),
        stored_at.into(),
    ];
    let same = tx.query(store.sql(&sql, values)).await?;
    let number = match same.first().and_then(|row| rows::int(row, 0)) {
        Some(number) => number,
        None => {
            let last = consumers.iter().find(|consumer| consumer.name == LETTERS);
            let number = last.map_or(0, |letters| letters.stored) + 1;
            let mut columns = message::content(&[&letter.message]);
            let number_of = |name, number: i64| Column::new(name, Items::Numbers(vec![number]));
            let text =
                |name, text: &str| Column::new(name, Items::Texts(vec![text.replace('\0', "")]));
            columns.extend([
                number_of("number", number),
                number_of("origin_seq", origin),
                number_of("stored_at", stored_at),
                number_of("replays", letter.replays.into()),
                number_of("attempts", letter.attempts.into()),
                number_of(
                    "deliveries",
                    letter.deliveries.try_into().unwrap_or(i64::MAX),
                ),
                number_of("first_failed_at", letter.first_failed_at.map_or(0, nanos)),
                number_of("dead_at", nanos(letter.dead_at)),
                text("consumer", &letter.consumer),
                text("origin_stream", &letter.origin.stream),
                text("reason", letter.reason.as_str()),
                text("error", &letter.error),
                text(
                    "first_error",
                    letter.first_error.as_deref().unwrap_or_default(),
                ),
            ]);
            tx.execute(store.dialect().insert(table, &columns, 1))
                .await?;
            tx.execute(consumers::set(store, &[(LETTERS, number, 0)]))
                .await?;
            number
        }
    };
    tx.commit().await?;
    Ok(number.try_into().unwrap_or_default())
}

/// The row of `queue_consumer` that counts the letters.
const LETTERS: &str = "/letters";

fn read(row: &QueryResult) -> (u64, DeadLetter) {
    const AT: usize = WIDTH;
    let number = |index| rows::int(row, AT + index).unwrap_or_default();
    let text = |index| rows::text(row, AT + index).unwrap_or_default();
    let stored = message::read(row, 0);
    let letter = DeadLetter {
        consumer: text(1),
        origin: stored.origin,
        message: stored.message,
        reason: DeadReason::from_name(&text(2)).unwrap_or(DeadReason::Rejected),
        error: text(3),
        first_error: Some(text(4)).filter(|error| !error.is_empty()),
        attempts: number(5).try_into().unwrap_or_default(),
        deliveries: number(6).try_into().unwrap_or_default(),
        replays: stored.replays,
        first_failed_at: Some(number(7)).filter(|at| *at > 0).map(time),
        dead_at: time(number(8)),
    };
    (number(0).try_into().unwrap_or_default(), letter)
}

/// Letters above a number, in the order of their numbers.
pub(super) async fn list(
    store: &SeaOrm,
    consumer: Option<&str>,
    after: u64,
    limit: usize,
) -> Result<Vec<(u64, DeadLetter)>, StoreError> {
    let mut condition = "number > ?".to_owned();
    let mut values: Vec<Value> = vec![i64::try_from(after).unwrap_or(i64::MAX).into()];
    if let Some(consumer) = consumer {
        condition.push_str(" AND consumer = ?");
        values.push(consumer.into());
    }
    values.push(i64::try_from(limit.min(PAGE)).unwrap_or_default().into());
    let sql = format!(
        "SELECT {COLUMNS}, {LETTER} FROM {} WHERE {condition} ORDER BY number LIMIT ?",
        store.tables().queue_dead
    );
    let found = store.query(LIST, store.sql(&sql, values)).await?;
    Ok(found.iter().map(read).collect())
}

/// Letters with this message or key.
pub(super) async fn with(
    store: &SeaOrm,
    wanted: &Wanted,
) -> Result<Vec<(u64, DeadLetter)>, StoreError> {
    let (condition, value): (_, Value) = match (wanted, wanted.header()) {
        (Wanted::Id(id), _) => ("message_id = ?", (*id).into()),
        (_, header) => {
            let (name, value) = header.unwrap_or_default();
            // What LIKE reads as a wildcard finds too much at most.
            let line = format!("%{name}: {}\n%", value.replace('\\', "_"));
            ("headers LIKE ?", line.into())
        }
    };
    let sql = format!(
        "SELECT {COLUMNS}, {LETTER} FROM {} WHERE {condition} ORDER BY number DESC LIMIT 1000",
        store.tables().queue_dead
    );
    let found = store.query(LIST, store.sql(&sql, vec![value])).await?;
    Ok(found.iter().map(read).collect())
}

pub(super) async fn get(store: &SeaOrm, number: u64) -> Result<Option<DeadLetter>, StoreError> {
    let Some(after) = number.checked_sub(1) else {
        return Ok(None);
    };
    let next = list(store, None, after, 1).await?.pop();
    Ok(next
        .filter(|(found, _)| *found == number)
        .map(|(_, letter)| letter))
}

pub(super) async fn count(store: &SeaOrm) -> Result<u64, StoreError> {
    let sql = format!("SELECT COUNT(*) FROM {}", store.tables().queue_dead);
    let found = store.query(LIST, store.sql(&sql, vec![])).await?;
    let count = found.first().and_then(|row| rows::int(row, 0));
    Ok(count.unwrap_or_default().try_into().unwrap_or_default())
}

/// The latest letters first.
pub(super) async fn latest(
    store: &SeaOrm,
    limit: usize,
) -> Result<Vec<(u64, DeadLetter)>, StoreError> {
    let sql = format!(
        "SELECT {COLUMNS}, {LETTER} FROM {} ORDER BY number DESC LIMIT ?",
        store.tables().queue_dead
    );
    let limit = i64::try_from(limit.min(PAGE)).unwrap_or_default();
    let found = store
        .query(LIST, store.sql(&sql, vec![limit.into()]))
        .await?;
    Ok(found.iter().map(read).collect())
}

pub(super) async fn blocks(store: &SeaOrm, number: u64) -> Result<bool, StoreError> {
    let sql = format!(
        "SELECT 1 FROM {} WHERE number = ? AND blocks IS NOT NULL",
        store.tables().queue_dead
    );
    let number = i64::try_from(number).unwrap_or(i64::MAX);
    let found = store
        .query(LIST, store.sql(&sql, vec![number.into()]))
        .await?;
    Ok(!found.is_empty())
}

/// A letter that is about to leave.
struct Leaving {
    queue: Queue,
    number: i64,
    /// Its message and the chain that this blocks.
    blocks: Option<(i64, i64)>,
}

/// Locks a letter. `None` if it is gone.
async fn lock(tx: &SystemTransaction<'_>, number: i64) -> Result<Option<Leaving>, StoreError> {
    let (store, tables) = (tx.store, tx.store.tables());
    let sql = format!(
        "SELECT consumer, blocks FROM {} WHERE number = ?{}",
        tables.queue_dead,
        locked(store)
    );
    let found = tx.query(store.sql(&sql, vec![number.into()])).await?;
    let Some(letter) = found.first() else {
        return Ok(None);
    };
    let consumer = rows::text(letter, 0).unwrap_or_default();
    let queue = Queue::new(store, consumer.as_str(), Duration::ZERO, None);
    let mut blocks = None;
    if let Some(seq) = rows::int(letter, 1) {
        let sql = format!(
            "SELECT chain FROM {} WHERE consumer = ? AND seq = ? AND due_at = {DEAD}",
            tables.queue_claim
        );
        let values = vec![consumer.into(), seq.into()];
        let found = tx.query(store.sql(&sql, values)).await?;
        let chain = found.first().and_then(|row| rows::int(row, 0));
        blocks = chain.map(|chain| (seq, chain));
    }
    Ok(Some(Leaving {
        queue,
        number,
        blocks,
    }))
}

impl Leaving {
    async fn delete(&self, tx: &SystemTransaction<'_>) -> Result<(), StoreError> {
        let (store, table) = (tx.store, &tx.store.tables().queue_dead);
        let sql = format!("DELETE FROM {table} WHERE number = ?");
        let deleted = tx.execute(store.sql(&sql, vec![self.number.into()])).await;
        deleted.map(drop)
    }
}

/// Sends a letter back to its consumer: if its message blocks its key, in the old place, and otherwise beside the new messages.
pub(super) async fn replay(store: &SeaOrm, number: u64) -> Result<bool, StoreError> {
    let Ok(number) = i64::try_from(number) else {
        return Ok(false);
    };
    let tx = SystemTransaction::begin(store, REPLAY).await?;
    let consumers = consumers::all(store, &tx).await?;
    let Some(letter) = lock(&tx, number).await? else {
        tx.rollback().await;
        return Ok(false);
    };
    match letter.blocks {
        Some((seq, _)) => deliver_again(&letter.queue, &tx, seq).await?,
        None => add_replay(&letter, &tx, &consumers).await?,
    }
    letter.delete(&tx).await?;
    tx.commit().await?;
    letter.queue.tell_others();
    Ok(true)
}

/// Delivers a dead message again that is still in its queue.
pub(super) async fn deliver_again(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
    seq: i64,
) -> Result<(), StoreError> {
    let tables = queue.store.tables();
    let changes = [
        (&tables.queue_claim, "deliveries = 0, due_at = 0"),
        (&tables.queue_message, "replays = replays + 1"),
    ];
    let statements = changes.map(|(table, change)| {
        let (these, values) = queue.these(&[seq]);
        let sql = format!("UPDATE {table} SET {change} WHERE {these}");
        queue.store.sql(&sql, values)
    });
    tx.execute_all(statements.into()).await
}

async fn add_replay(
    letter: &Leaving,
    tx: &SystemTransaction<'_>,
    consumers: &[consumers::Consumer],
) -> Result<(), StoreError> {
    let (store, tables) = (tx.store, tx.store.tables());
    let queue = replays(&letter.queue.name);
    let (last, delivered) = match consumers.iter().find(|consumer| consumer.name == queue) {
        Some(consumer) => (consumer.stored, consumer.delivered),
        None => {
            consumers::add(store, tx, &queue, "").await?;
            (0, 0)
        }
    };
    let sql = format!(
        "INSERT INTO {} (consumer, seq, {COLUMNS}) \
         SELECT ?, ?, message_id, subject, headers, payload, origin_stream, origin_seq, stored_at, replays + 1 \
         FROM {} WHERE number = ?",
        tables.queue_message, tables.queue_dead
    );
    let values = vec![
        queue.as_str().into(),
        (last + 1).into(),
        letter.number.into(),
    ];
    tx.execute(store.sql(&sql, values)).await?;
    tx.execute(consumers::set(store, &[(&queue, last + 1, delivered)]))
        .await
        .map(drop)
}

/// Removes a letter, and its message if that blocks its key.
pub(super) async fn discard(store: &SeaOrm, number: u64) -> Result<bool, StoreError> {
    remove(store, number, DISCARD, false).await
}

/// Removes the message of a letter that blocks its key, and keeps the letter.
pub(super) async fn release(store: &SeaOrm, number: u64) -> Result<bool, StoreError> {
    remove(store, number, RELEASE, true).await
}

async fn remove(
    store: &SeaOrm,
    number: u64,
    operation: &'static str,
    keep: bool,
) -> Result<bool, StoreError> {
    let Ok(number) = i64::try_from(number) else {
        return Ok(false);
    };
    let tx = SystemTransaction::begin(store, operation).await?;
    consumers::all(store, &tx).await?;
    let Some(letter) = lock(&tx, number)
        .await?
        .filter(|letter| !keep || letter.blocks.is_some())
    else {
        tx.rollback().await;
        return Ok(false);
    };
    if keep {
        let sql = format!(
            "UPDATE {} SET blocks = NULL WHERE number = ?",
            store.tables().queue_dead
        );
        tx.execute(store.sql(&sql, vec![number.into()])).await?;
    } else {
        letter.delete(&tx).await?;
    }
    if let Some((seq, chain)) = letter.blocks {
        let next = letter.queue.remove(&tx, &[seq], vec![chain]).await?;
        if !next.is_empty() {
            tx.execute(letter.queue.release(&next)).await?;
        }
    }
    tx.commit().await?;
    letter.queue.tell_others();
    Ok(true)
}
