//! The consumers of a database, and the messages that each gets.

use outbox_core::{
    broker::{ConsumerProgress, StartAt},
    error::StoreError,
    subject,
};
use sea_orm::{DbBackend, Statement, Value};

use super::{claims::DEAD, message::COLUMNS};
use crate::{
    SeaOrm,
    clock::to_duration,
    dialect::{Items, binds},
    rows,
    system_transaction::SystemTransaction,
    tables::Tables,
};

/// The queue with all messages within the retention.
pub(super) const ALL: &str = "";
const REGISTER: &str = "register a consumer";
/// How many messages are looked through at a time for a new consumer.
const PAGE: u32 = 1000;

/// The name of the queue from which a consumer gets its replayed dead letters. No consumer can have this name.
pub(super) fn replays(consumer: &str) -> String {
    format!("{consumer}/replays")
}

/// A consumer, with the numbers of its last message and of the last one that was delivered.
pub(super) struct Consumer {
    pub(super) name: String,
    subjects: Vec<String>,
    pub(super) stored: i64,
    pub(super) delivered: i64,
    /// The database's time when it was read, in microseconds.
    pub(super) read_at: i64,
}

impl Consumer {
    pub(super) fn wants(&self, subject: &str) -> bool {
        self.subjects
            .iter()
            .any(|filter| subject::matches(filter, subject))
    }
}

/// What locks the rows of a query, on databases that have such locks.
pub(crate) fn locked(store: &SeaOrm) -> &'static str {
    match store.dialect().backend() {
        DbBackend::Sqlite => "",
        _ => " FOR UPDATE",
    }
}

/// Locks all consumers. Meanwhile no message is stored, and no consumer is added.
pub(super) async fn all(
    store: &SeaOrm,
    tx: &SystemTransaction<'_>,
) -> Result<Vec<Consumer>, StoreError> {
    let consumers = read(store, tx).await?;
    let count = consumers.iter().find(|consumer| consumer.name == ALL);
    let count = count.map(|all| usize::try_from(all.delivered).unwrap_or_default());
    if count == Some(consumers.len()) {
        return Ok(consumers);
    }
    // If the first read had to wait for the lock, PostgreSQL hides consumers that were added meanwhile. The count shows this.
    read(store, tx).await
}

/// Adds a consumer.
pub(super) async fn add(
    store: &SeaOrm,
    tx: &SystemTransaction<'_>,
    name: &str,
    subjects: &str,
) -> Result<(), StoreError> {
    let table = &store.tables().queue_consumer;
    let stored = store.dialect().stored();
    let sql =
        format!("INSERT INTO {table} (name, subjects, {stored}, delivered) VALUES (?, ?, 0, 0)");
    tx.execute(store.sql(&sql, vec![name.into(), subjects.into()]))
        .await?;
    let sql = format!("SELECT COUNT(*) FROM {table}");
    let found = tx.query(store.sql(&sql, vec![])).await?;
    let count = found.first().and_then(|row| rows::int(row, 0));
    let sql = format!("UPDATE {table} SET delivered = ? WHERE name = '{ALL}'");
    tx.execute(store.sql(&sql, vec![count.into()]))
        .await
        .map(drop)
}

async fn read(store: &SeaOrm, tx: &SystemTransaction<'_>) -> Result<Vec<Consumer>, StoreError> {
    let sql = format!(
        "SELECT name, subjects, q.stored, delivered, {} FROM {} AS q ORDER BY name{}",
        store.dialect().micros(&store.now()),
        store.tables().queue_consumer,
        locked(store)
    );
    let consumers = tx.query(store.sql(&sql, vec![])).await?;
    let consumer = |row| Consumer {
        name: rows::text(row, 0).unwrap_or_default(),
        subjects: rows::text(row, 1)
            .unwrap_or_default()
            .lines()
            .map(str::to_owned)
            .collect(),
        stored: rows::int(row, 2).unwrap_or_default(),
        delivered: rows::int(row, 3).unwrap_or_default(),
        read_at: rows::int(row, 4).unwrap_or_default(),
    };
    Ok(consumers.iter().map(consumer).collect())
}

/// Copies messages from the queue of all messages to that of a consumer: (number there, number here).
pub(super) async fn copy(
    store: &SeaOrm,
    tx: &SystemTransaction<'_>,
    consumer: &str,
    numbers: &[(i64, i64)],
) -> Result<(), StoreError> {
    let messages = &store.tables().queue_message;
    for numbers in numbers.chunks(store.dialect().pairs()) {
        // Without the range, PostgreSQL may read the whole queue if its statistics are those of an empty one.
        let range = numbers.first().zip(numbers.last());
        let (first, last) = range.map_or((0, 0), |((first, _), (last, _))| (*first, *last));
        let (from, to) = numbers.iter().copied().unzip();
        let (these, mut values) = store
            .dialect()
            .rows(&[Items::Numbers(from), Items::Numbers(to)]);
        let copied: Vec<_> = COLUMNS
            .split(", ")
            .map(|column| format!("m.{column}"))
            .collect();
        let sql = format!(
            "INSERT INTO {messages} (consumer, seq, {COLUMNS}) SELECT ?, r.b, {} FROM {these} {} {messages} AS m \
             ON m.consumer = '{ALL}' AND m.seq = r.a AND m.seq BETWEEN ? AND ?",
            copied.join(", "),
            store.dialect().join()
        );
        values.insert(0, consumer.into());
        values.extend([first.into(), last.into()]);
        tx.execute(store.sql(&sql, values)).await?;
    }
    Ok(())
}

/// Records the numbers of each consumer's last message and of the last one that was delivered.
pub(super) fn set(store: &SeaOrm, consumers: &[(&str, i64, i64)]) -> Statement {
    let cases = vec!["WHEN ? THEN ?"; consumers.len()].join(" ");
    let stored = store.dialect().stored();
    let sql = format!(
        "UPDATE {} SET {stored} = CASE name {cases} ELSE {stored} END, delivered = CASE name {cases} ELSE delivered END \
         WHERE name IN ({})",
        store.tables().queue_consumer,
        binds(consumers.len())
    );
    let stored = consumers.iter().map(|(name, stored, _)| (*name, *stored));
    let delivered = consumers
        .iter()
        .map(|(name, _, delivered)| (*name, *delivered));
    let mut values: Vec<Value> = stored
        .chain(delivered)
        .flat_map(|(name, number)| [name.into(), number.into()])
        .collect();
    values.extend(consumers.iter().map(|(name, ..)| Value::from(*name)));
    store.sql(&sql, values)
}

/// The subjects of a consumer, one a line. `None` if it has no queue.
pub(super) async fn subjects(store: &SeaOrm, name: &str) -> Result<Option<String>, StoreError> {
    let sql = format!(
        "SELECT subjects FROM {} WHERE name = ?",
        store.tables().queue_consumer
    );
    let known = store
        .query(REGISTER, store.sql(&sql, vec![name.into()]))
        .await?;
    Ok(known.first().and_then(|row| rows::text(row, 0)))
}

/// Adds a consumer, or subjects to it. Those that it no longer asks for stay, since another version of the program may still
/// need them.
pub(super) async fn register(
    store: &SeaOrm,
    name: &str,
    subjects: &[String],
    start: StartAt,
) -> Result<(), StoreError> {
    let table = &store.tables().queue_consumer;
    if let Some(known) = self::subjects(store, name).await?
        && subjects
            .iter()
            .all(|subject| known.lines().any(|known| known == subject))
    {
        return Ok(());
    }
    let tx = SystemTransaction::begin(store, REGISTER).await?;
    let mut consumers = all(store, &tx).await?;
    if let Some(consumer) = consumers.iter_mut().find(|consumer| consumer.name == name) {
        for subject in subjects {
            if !consumer.subjects.contains(subject) {
                consumer.subjects.push(subject.clone());
            }
        }
        let sql = format!("UPDATE {table} SET subjects = ? WHERE name = ?");
        let subjects = consumer.subjects.join("\n");
        tx.execute(store.sql(&sql, vec![subjects.into(), name.into()]))
            .await?;
        return tx.commit().await;
    }
    let subjects = subjects.join("\n");
    add(store, &tx, name, &subjects).await?;
    if start == StartAt::Beginning && !subjects.is_empty() {
        let consumer = Consumer {
            name: name.to_owned(),
            subjects: subjects.lines().map(str::to_owned).collect(),
            stored: 0,
            delivered: 0,
            read_at: 0,
        };
        add_history(store, &tx, &consumer).await?;
    }
    tx.commit().await
}

/// Gives a new consumer the messages that are still there.
async fn add_history(
    store: &SeaOrm,
    tx: &SystemTransaction<'_>,
    consumer: &Consumer,
) -> Result<(), StoreError> {
    let sql = format!(
        "SELECT seq, subject FROM {} WHERE consumer = '{ALL}' AND seq > ? ORDER BY seq LIMIT {PAGE}",
        store.tables().queue_message
    );
    let (mut looked_at, mut stored) = (0, 0);
    loop {
        let page = tx.query(store.sql(&sql, vec![looked_at.into()])).await?;
        let Some(last) = page.last() else {
            let counters = set(store, &[(&consumer.name, stored, 0)]);
            return tx.execute(counters).await.map(drop);
        };
        looked_at = rows::int(last, 0).unwrap_or(i64::MAX);
        let mut numbers = Vec::new();
        for row in &page {
            if consumer.wants(&rows::text(row, 1).unwrap_or_default()) {
                stored += 1;
                numbers.push((rows::int(row, 0).unwrap_or_default(), stored));
            }
        }
        copy(store, tx, &consumer.name, &numbers).await?;
    }
}

/// How far all consumers are, replayed dead letters included. Messages that wait for others of
/// their key have a claim, and are not delivered.
pub(super) async fn progress(store: &SeaOrm) -> Result<Vec<ConsumerProgress>, StoreError> {
    let Tables {
        queue_consumer,
        queue_claim,
        queue_message,
        ..
    } = store.tables();
    let claims = format!("SELECT COUNT(*) FROM {queue_claim} AS c WHERE c.consumer = q.name");
    let sql = format!(
        "SELECT q.name, q.subjects, q.stored - q.delivered + ({claims} AND c.deliveries = 0), \
         ({claims} AND c.deliveries > 0 AND c.due_at <> {DEAD}), ({claims} AND c.deliveries > 1 AND c.due_at <> {DEAD}), \
         {} * 1000 - (SELECT m.stored_at FROM {queue_message} AS m WHERE m.consumer = q.name AND NOT EXISTS (\
           SELECT 1 FROM {queue_claim} AS c WHERE c.consumer = m.consumer AND c.seq = m.seq AND c.due_at = {DEAD}\
         ) ORDER BY m.seq LIMIT 1) \
         FROM {queue_consumer} AS q WHERE q.name <> '' ORDER BY q.name",
        store.dialect().micros(&store.now())
    );
    let found = store
        .query("look at the consumers", store.sql(&sql, vec![]))
        .await?;
    let progress = |row| {
        let count = |index| {
            let count = rows::int(row, index).unwrap_or_default();
            u64::try_from(count).unwrap_or_default()
        };
        ConsumerProgress {
            name: rows::text(row, 0).unwrap_or_default(),
            stream: "the database".to_owned(),
            subjects: rows::text(row, 1)
                .unwrap_or_default()
                .lines()
                .map(str::to_owned)
                .collect(),
            waiting: count(2),
            unsettled: count(3),
            redelivered: count(4),
            oldest: rows::int(row, 5).map(|nanos| to_duration(nanos / 1000)),
            read: None,
        }
    };
    let (replayed, mut all): (Vec<_>, Vec<_>) = found
        .iter()
        .map(progress)
        .partition(|progress: &ConsumerProgress| progress.name.contains('/'));
    for consumer in &mut all {
        let queue = replays(&consumer.name);
        if let Some(replayed) = replayed.iter().find(|replayed| replayed.name == queue) {
            consumer.waiting += replayed.waiting;
            consumer.unsettled += replayed.unsettled;
        }
    }
    Ok(all)
}
