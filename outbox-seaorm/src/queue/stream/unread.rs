//! Keeps the events that no consumer has taken, beyond the stream's retention.
//!
//! | column `is_unread` | the message |
//! |---|---|
//! | NULL | went into a queue when it was stored, or needs no consumer |
//! | 1 | is kept and reported. `unread_source` has its publisher |
//! | 0 | is released: a backfill has copied it, or its subject has become exempt. The retention applies again |
//!
//! The stream's row lists the *exempt* subjects, whose events need no queue: those that an operator has accepted as unread,
//! and those of the consumers on every instance.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use outbox_core::{
    broker::WireMessage, error::StoreError, internal::source_if_needed, store::Process, subject,
};
use sea_orm::{DbErr, Statement};

use super::counter;
use crate::{
    SeaOrm,
    db::{
        Db,
        dialect::{Fragment, padded, sql},
        id_pages::MAX_IDS,
        rows::SqlRow,
        system_transaction::SystemTransaction,
    },
    queue::{insert::NewMessageRow, queue_row::QueueRow},
};

const READ: &str = "look for unread events";
const RELEASE: &str = "release unread events";
/// The most events that a report counts.
const COUNTED: usize = 10_000;
/// The length of the column `unread_source`.
const MAX_SOURCE: usize = 255;

/// The subjects whose events need no queue. They can have wildcards.
#[derive(Default)]
pub(crate) struct ExemptSubjects {
    accepted: BTreeSet<String>,
    of_instances: BTreeSet<String>,
}

impl ExemptSubjects {
    fn select(store: &Db) -> Statement {
        let table = &store.tables().stream;
        store.statement(sql!(
            "SELECT accepted_subjects, instance_subjects FROM {table} WHERE singleton = 1"
        ))
    }

    fn read(row: SqlRow<'_>) -> Result<Self, DbErr> {
        let lines = |column| {
            let text = row.get::<Option<String>>(column)?.unwrap_or_default();
            Ok::<_, DbErr>(text.lines().map(str::to_owned).collect())
        };
        Ok(Self {
            accepted: lines("accepted_subjects")?,
            of_instances: lines("instance_subjects")?,
        })
    }

    async fn read_in(tx: &SystemTransaction<'_>) -> Result<Self, StoreError> {
        let mut rows = tx.fetch(Self::select(tx.db), Self::read).await?;
        Ok(rows.pop().unwrap_or_default())
    }

    /// Reads the subjects, and takes those of the instances from `processes`, which can be newer than the stream's row.
    pub(crate) async fn current(store: &Db, processes: &[Process]) -> Result<Self, StoreError> {
        let stored = store
            .fetch_one(READ, Self::select(store), Self::read)
            .await?;
        Ok(Self {
            of_instances: instance_subjects(processes),
            ..stored.unwrap_or_default()
        })
    }

    /// Applies `change` to the stream's row.
    async fn update(store: &SeaOrm, change: impl FnOnce(&mut Self)) -> Result<Self, StoreError> {
        let tx = counter::lock(store, RELEASE).await?.tx;
        let mut exempt = Self::read_in(&tx).await?;
        change(&mut exempt);
        let lines = |subjects: &BTreeSet<String>| {
            Vec::from_iter(subjects.iter().map(String::as_str)).join("\n")
        };
        let update = sql!(
            "UPDATE {store.tables().stream} SET accepted_subjects = ${lines(&exempt.accepted)}, \
             instance_subjects = ${lines(&exempt.of_instances)} WHERE singleton = 1"
        );
        tx.execute(store.statement(update)).await?;
        tx.commit().await?;
        Ok(exempt)
    }

    pub(crate) fn contains(&self, subject: &str) -> bool {
        let mut filters = self.accepted.iter().chain(&self.of_instances);
        filters.any(|filter| subject::matches(filter, subject))
    }
}

fn instance_subjects(processes: &[Process]) -> BTreeSet<String> {
    let descriptions = processes.iter().map(|process| &process.description);
    descriptions
        .filter(|it| {
            it.targets
                .first()
                .is_some_and(|target| target.broker.is_database())
        })
        .flat_map(|it| &it.instance_consumers)
        .flat_map(|consumer| consumer.subjects.clone())
        .collect()
}

/// Returns the value of `unread_source` for the case that no queue takes `message`. `None` if the message may go unread.
pub(crate) fn source(message: &WireMessage) -> Option<&str> {
    source_if_needed(message).map(|source| &source[..source.floor_char_boundary(MAX_SOURCE)])
}

/// Marks those of the stream's new `rows` that none of `queues` has taken. Runs no statement if there is no such row.
pub(in crate::queue) async fn mark(
    tx: &SystemTransaction<'_>,
    queues: &[QueueRow],
    rows: &[NewMessageRow<'_>],
) -> Result<(), StoreError> {
    let is_taken =
        |row: &NewMessageRow<'_>| queues.iter().any(|queue| queue.wants(&row.message.subject));
    let untaken = rows.iter().filter(|row| !is_taken(row));
    let needed = Vec::from_iter(untaken.filter_map(|row| Some((row, source(row.message)?))));
    if needed.is_empty() {
        return Ok(());
    }
    let exempt = ExemptSubjects::read_in(tx).await?;
    let mut by_source: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (row, source) in needed {
        if !exempt.contains(&row.message.subject) {
            by_source.entry(source).or_default().push(row.seq);
        }
    }
    for (source, seqs) in by_source {
        for page in seqs.chunks(MAX_IDS) {
            let update = sql!(
                "UPDATE {tx.db.tables().stream_message} SET is_unread = 1, unread_source = ${source} \
                 WHERE seq IN ({Fragment::list(padded(page))})"
            );
            tx.execute(tx.db.statement(update)).await?;
        }
    }
    Ok(())
}

/// Returns the statement that releases the unread messages among `seqs`.
pub(super) fn release(store: &Db, seqs: &[i64]) -> Statement {
    store.statement(sql!(
        "UPDATE {store.tables().stream_message} SET is_unread = 0 \
         WHERE is_unread = 1 AND seq IN ({Fragment::list(padded(seqs))})"
    ))
}

/// The unread events of one subject.
pub(crate) struct UnreadSubject {
    pub(crate) subject: String,
    pub(crate) count: u64,
    /// The age of the oldest event.
    pub(crate) age: Duration,
}

/// Counts the oldest unread events by subject, the oldest subject first. Leaves out the events of the `ignored` sources.
pub(crate) async fn subjects(
    store: &Db,
    ignored: &[&str],
) -> Result<Vec<UnreadSubject>, StoreError> {
    // No source is empty, and an empty list would be a syntax error.
    let ignored = Fragment::list(ignored.iter().copied().chain([""]));
    let age = store.age("MIN(stored_at)");
    let select = sql!(
        "SELECT subject, COUNT(*) AS events, {age} AS age FROM (\
           SELECT seq, subject, stored_at FROM {store.tables().stream_message} \
           WHERE is_unread = 1 AND unread_source NOT IN ({ignored}) ORDER BY seq LIMIT {COUNTED}\
         ) AS oldest GROUP BY subject ORDER BY MIN(seq)"
    );
    let read = |row: SqlRow<'_>| {
        Ok(UnreadSubject {
            subject: row.get("subject")?,
            count: row.get("events")?,
            age: row.get("age")?,
        })
    };
    store.fetch(READ, store.statement(select), read).await
}

pub(crate) struct KeptEvent {
    pub(crate) seq: i64,
    pub(crate) subject: String,
    pub(crate) source: String,
}

/// Reads the next unread events after the number `after_seq`.
pub(crate) async fn page(store: &Db, after_seq: i64) -> Result<Vec<KeptEvent>, StoreError> {
    let select = sql!(
        "SELECT seq, subject, unread_source FROM {store.tables().stream_message} \
         WHERE is_unread = 1 AND seq > ${after_seq} ORDER BY seq LIMIT {MAX_IDS}"
    );
    let read = |row: SqlRow<'_>| {
        Ok(KeptEvent {
            seq: row.get("seq")?,
            subject: row.get("subject")?,
            source: row.get("unread_source")?,
        })
    };
    store.fetch(READ, store.statement(select), read).await
}

/// Makes the subjects of `filter` exempt, and releases their events.
pub(crate) async fn accept(store: &SeaOrm, filter: &str) -> Result<(), StoreError> {
    let exempt = ExemptSubjects::update(store, |exempt| {
        exempt.accepted.insert(filter.to_owned());
    });
    release_exempt(store, &exempt.await?).await
}

/// Records the subjects of the consumers on every instance, and releases the events that were stored before that.
/// `processes` is awaited only if the stream is in use.
pub(crate) async fn follow_instances(
    store: &SeaOrm,
    processes: impl Future<Output = Result<Vec<Process>, StoreError>>,
) -> Result<(), StoreError> {
    let stored = store.fetch_one(READ, ExemptSubjects::select(store), ExemptSubjects::read);
    let Some(mut exempt) = stored.await? else {
        return Ok(());
    };
    let current = instance_subjects(&processes.await?);
    let is_changed = current != exempt.of_instances;
    if is_changed {
        exempt = ExemptSubjects::update(store, |exempt| exempt.of_instances = current).await?;
    }
    if exempt.accepted.is_empty() && exempt.of_instances.is_empty() {
        return Ok(());
    }
    // A crash can have interrupted an earlier release.
    if is_changed
        || subjects(store, &[])
            .await?
            .iter()
            .any(|it| exempt.contains(&it.subject))
    {
        release_exempt(store, &exempt).await?;
    }
    Ok(())
}

async fn release_exempt(store: &Db, exempt: &ExemptSubjects) -> Result<(), StoreError> {
    let mut after_seq = 0;
    loop {
        let events = page(store, after_seq).await?;
        let Some(last) = events.last() else {
            return Ok(());
        };
        after_seq = last.seq;
        let released = events
            .iter()
            .filter(|event| exempt.contains(&event.subject));
        let seqs = Vec::from_iter(released.map(|event| event.seq));
        if !seqs.is_empty() {
            store.execute(RELEASE, release(store, &seqs)).await?;
        }
    }
}
