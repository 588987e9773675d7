//! The attempt log: what is recorded of starts and of their ends.
//!
//! An answer can get lost, and then a write is repeated. So each start has an id, and the row keeps the last one
//! that was recorded and the last one that has ended: a repeated write finds its own id and changes nothing.

use outbox_core::{
    error::StoreError,
    store::{AttemptEnd, AttemptLog, AttemptStart, AttemptStore, Charge},
};
use sea_orm::{DbBackend, Statement, Value};
use uuid::Uuid;

use crate::{
    SeaOrm,
    clock::{duration_micros, moment},
    coalesce::Step,
    error::{DatabaseError, cause},
    rows,
    text::clip,
};

const LOG: &str = "read the attempts at a message";
const OPEN: &str = "record an attempt's start";
const END: &str = "record an attempt's end";
const CLEAR: &str = "forget the attempts at a message";

impl AttemptStore for SeaOrm {
    async fn attempt_log(&self, consumer: &str, id: Uuid) -> Result<AttemptLog, StoreError> {
        let statement = read(self, consumer, id);
        let rows = self.query(LOG, statement).await?;
        let Some(row) = rows.first() else {
            return Ok(AttemptLog::default());
        };
        let count =
            |index| u32::try_from(rows::int(row, index).unwrap_or_default()).unwrap_or_default();
        Ok(AttemptLog {
            attempts: count(0),
            open_starts: count(1),
            isolated_starts: count(2),
            waits: count(8),
            transaction_ended: count(9) > 0,
            running: count(10) > 0,
            waiting_since: rows::int(row, 11).map(moment),
            uncounted: count(3),
            first_error: rows::text(row, 4),
            last_error: rows::text(row, 5),
            first_failed_at: rows::int(row, 6).map(moment),
            last_failed_at: rows::int(row, 7).map(moment),
        })
    }

    async fn start_attempt(
        &self,
        consumer: &str,
        id: Uuid,
        start: &AttemptStart,
    ) -> Result<bool, StoreError> {
        let step = Step::Start(start.exclusive_for);
        if start.first
            && self
                .coalesced(OPEN, step, consumer, [(id, start.start)])
                .await
        {
            return Ok(true);
        }
        self.write(OPEN, &record_start(self, consumer, id, start))
            .await
    }

    async fn renew_attempt(
        &self,
        consumer: &str,
        id: Uuid,
        start: &AttemptStart,
    ) -> Result<(), StoreError> {
        let write = record_start(self, consumer, id, start);
        self.execute(OPEN, write.update).await.map(drop)
    }

    async fn finish_attempt(
        &self,
        consumer: &str,
        id: Uuid,
        end: &AttemptEnd,
    ) -> Result<AttemptLog, StoreError> {
        self.write(END, &record_end(self, consumer, id, end))
            .await?;
        self.attempt_log(consumer, id).await
    }

    async fn clear(&self, consumer: &str, id: Uuid, own: Option<Uuid>) -> Result<(), StoreError> {
        if let Some(own) = own
            && self
                .coalesced(CLEAR, Step::Clear, consumer, [(id, own)])
                .await
        {
            return Ok(());
        }
        // A copy must not erase that the original has to become a dead letter.
        let keep_ended = own.map_or("", |_| " AND transaction_ended IS NULL");
        let sql = format!(
            "DELETE FROM {} WHERE message_id = ? AND consumer = ? \
             AND (exclusive_until IS NULL OR exclusive_until <= {} OR last_start = ?){keep_ended}",
            self.tables().attempt,
            self.now()
        );
        let values = vec![id.into(), consumer.into(), own.into()];
        self.execute(CLEAR, self.sql(&sql, values)).await.map(drop)
    }
}

impl SeaOrm {
    /// Changes a row, or inserts it if there is none. `false` if there is one that must not
    /// be changed.
    pub(crate) async fn write(
        &self,
        operation: &'static str,
        write: &Write,
    ) -> Result<bool, StoreError> {
        // Another process may insert the row in between; then the second UPDATE finds it.
        for statement in [&write.update, &write.insert, &write.update] {
            match self.execute(operation, statement.clone()).await {
                Ok(done) if done.rows_affected() > 0 => return Ok(true),
                Err(error) if !cause(&error).is_some_and(DatabaseError::is_duplicate) => {
                    return Err(error);
                }
                _ => {}
            }
        }
        Ok(false)
    }
}

/// The UPDATE of a row, and the INSERT if there is none.
pub(crate) struct Write {
    pub(crate) update: Statement,
    pub(crate) insert: Statement,
}

fn read(store: &SeaOrm, consumer: &str, id: Uuid) -> Statement {
    let (dialect, now) = (store.dialect(), store.now());
    let sql = format!(
        "SELECT attempts, open_starts, lone_starts, uncounted, first_error, last_error, \
         CASE WHEN first_failed_at IS NOT NULL THEN {} END, CASE WHEN last_failed_at IS NOT NULL THEN {} END, \
         waits, transaction_ended, CASE WHEN exclusive_until > {now} THEN 1 ELSE 0 END, \
         CASE WHEN waiting_since IS NOT NULL THEN {} END \
         FROM {} WHERE message_id = ? AND consumer = ?",
        dialect.micros("first_failed_at"),
        dialect.micros("last_failed_at"),
        dialect.micros("waiting_since"),
        store.tables().attempt
    );
    store.sql(&sql, vec![id.into(), consumer.into()])
}

/// Records a start, unless another one is exclusive.
fn record_start(store: &SeaOrm, consumer: &str, id: Uuid, start: &AttemptStart) -> Write {
    let (now, later) = (store.now(), store.later());
    let (lone, own): (Value, Value) = (i32::from(start.isolated).into(), start.start.into());
    // NULL without a time: "until now" would keep out a start that waited for this one's lock, as its now is earlier.
    let exclusive = Some(start.exclusive_for).filter(|time| !time.is_zero());
    let exclusive: Value = exclusive.map(duration_micros).into();
    let update = format!(
        "open_starts = CASE WHEN last_start = ? THEN open_starts ELSE open_starts + 1 END, \
         lone_starts = CASE WHEN last_start = ? THEN lone_starts ELSE lone_starts + ? END, \
         last_start = ?, exclusive_until = {later}, changed_at = {now}"
    );
    let changed = vec![
        own.clone(),
        own.clone(),
        lone.clone(),
        own.clone(),
        exclusive.clone(),
    ];
    let condition =
        format!("(last_start = ? OR exclusive_until IS NULL OR exclusive_until <= {now})");
    let inserted = [
        ("open_starts", "?", Some(1.into())),
        ("lone_starts", "?", Some(lone)),
        ("last_start", "?", Some(own.clone())),
        ("exclusive_until", later.as_str(), Some(exclusive)),
    ];
    Write {
        update: change(store, consumer, id, &update, changed, &condition, own),
        insert: insert(store, consumer, id, &inserted),
    }
}

/// Records an end. If pruning or an operator has removed the row, the new row has this end only.
fn record_end(store: &SeaOrm, consumer: &str, id: Uuid, end: &AttemptEnd) -> Write {
    let now = store.now();
    let counted = i32::from(matches!(
        end.charge,
        Charge::Attempt | Charge::TransactionEnded
    ));
    let lone = i32::from(end.opened && end.isolated);
    // The end of an isolated start closes all open starts.
    let opened = if lone == 1 {
        i32::MAX
    } else {
        end.opened.into()
    };
    let ended: Value = (end.charge == Charge::TransactionEnded).then_some(1).into();
    let (uncounted, waits) = match end.charge {
        Charge::Attempt | Charge::TransactionEnded => ("0", None),
        Charge::Uncounted => ("uncounted + 1", None),
        Charge::Wait(waits) => ("uncounted", i32::try_from(waits).ok()),
        Charge::Nothing => ("uncounted", None),
    };
    let (own, error): (Value, Value) = (end.start.into(), clip(end.error.as_deref()).into());
    let waiting_since = if end.charge == Charge::Wait(1) {
        &now
    } else {
        "NULL"
    };
    let failed_at = if end.error.is_some() { &now } else { "NULL" };
    let update = format!(
        "attempts = attempts + ?, waits = COALESCE(?, waits), transaction_ended = COALESCE(?, transaction_ended), \
         open_starts = CASE WHEN open_starts > ? THEN open_starts - ? ELSE 0 END, \
         lone_starts = CASE WHEN lone_starts > ? THEN lone_starts - ? ELSE 0 END, \
         uncounted = {uncounted}, first_error = COALESCE(first_error, ?), last_error = COALESCE(?, last_error), \
         first_failed_at = COALESCE(first_failed_at, {failed_at}), \
         last_failed_at = COALESCE({failed_at}, last_failed_at), \
         exclusive_until = CASE WHEN last_start = ? THEN NULL ELSE exclusive_until END, \
         waiting_since = COALESCE({waiting_since}, waiting_since), last_end = ?, changed_at = {now}"
    );
    let changed = vec![
        counted.into(),
        waits.into(),
        ended.clone(),
        opened.into(),
        opened.into(),
        lone.into(),
        lone.into(),
        error.clone(),
        error.clone(),
        own.clone(),
        own.clone(),
    ];
    let inserted = [
        ("attempts", "?", Some(counted.into())),
        (
            "uncounted",
            "?",
            Some(i32::from(end.charge == Charge::Uncounted).into()),
        ),
        ("waits", "?", Some(waits.into())),
        ("transaction_ended", "?", Some(ended)),
        ("first_error", "?", Some(error.clone())),
        ("last_error", "?", Some(error)),
        ("first_failed_at", failed_at, None),
        ("last_failed_at", failed_at, None),
        ("waiting_since", waiting_since, None),
        ("last_end", "?", Some(own.clone())),
    ];
    let condition = "(last_end IS NULL OR last_end <> ?)";
    Write {
        update: change(store, consumer, id, &update, changed, condition, own),
        insert: insert(store, consumer, id, &inserted),
    }
}

fn change(
    store: &SeaOrm,
    consumer: &str,
    id: Uuid,
    changes: &str,
    mut values: Vec<Value>,
    condition: &str,
    own: Value,
) -> Statement {
    let sql = format!(
        "UPDATE {} SET {changes} WHERE message_id = ? AND consumer = ? AND {condition}",
        store.tables().attempt
    );
    values.extend([id.into(), consumer.into(), own]);
    store.sql(&sql, values)
}

/// Inserts a row unless there is one; counters that are not given are zero.
fn insert(
    store: &SeaOrm,
    consumer: &str,
    id: Uuid,
    columns: &[(&str, &str, Option<Value>)],
) -> Statement {
    let now = store.now();
    let mut names = vec!["message_id", "consumer", "changed_at"];
    let mut places = vec!["?", "?", now.as_str()];
    let mut values: Vec<Value> = vec![id.into(), consumer.into()];
    for (name, place, value) in columns {
        names.push(name);
        places.push(place);
        values.extend(value.clone());
    }
    for counter in ["attempts", "open_starts", "lone_starts", "uncounted"] {
        if !names.contains(&counter) {
            names.push(counter);
            places.push("0");
        }
    }
    let (names, places, table) = (names.join(", "), places.join(", "), &store.tables().attempt);
    // On MySQL a duplicate is an error, which the caller ignores; `INSERT IGNORE` would hide other errors.
    let unless = match store.dialect().backend() {
        DbBackend::MySql => "",
        _ => "ON CONFLICT DO NOTHING",
    };
    let sql = format!("INSERT INTO {table} ({names}) VALUES ({places}) {unless}");
    store.sql(&sql, values)
}
