//! Setting, replacing and cancelling delayed events in the caller's transaction.
//!
//! The lock on a held row decides between a cancellation and the relay. Names are locked before held rows, and only by primary
//! keys that exist.
//!
//! The names have a table, and no unique index: a search in such an index locks gaps on MySQL, which would stop the relay.
//! The relay skips locked timers, so it never waits for the application.

use std::collections::BTreeSet;

use outbox_core::{
    error::StoreError,
    failpoint::Failpoint,
    store::{Cancellation, OutboxRecord, TimerRef},
};
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbErr, Statement};
use uuid::Uuid;

use super::{
    insert::{check, check_backend, ended, insert_copy, is_open},
    timer_names, timer_turns,
};
use crate::{
    SeaOrm,
    db::{
        error::{Code, code, failed},
        rows::{Row, read_all},
        step,
        tables::DEFAULT_TARGET,
    },
};

const CHANGE: &str = "change a delayed event";
/// The `held_id` of a name that is only locked.
const NO_ROW: i64 = 0;

/// The delayed events of a service, in one transaction.
pub(super) struct Timers<'a> {
    store: &'a SeaOrm,
    tx: &'a DatabaseTransaction,
}

/// A locked name in one target.
struct Slot<'a> {
    target: &'a str,
    key: Uuid,
    held_id: i64,
}

impl<'a> Timers<'a> {
    pub(super) fn new(store: &'a SeaOrm, tx: &'a DatabaseTransaction) -> Result<Self, StoreError> {
        check_backend(store, tx)?;
        Ok(Self { store, tx })
    }

    /// Writes `record` for each target, and returns the ids of the rows if it has a name. With `replace`, cancels the earlier
    /// event of the name. Otherwise that event is still published.
    pub(super) async fn set(
        &self,
        targets: &[&str],
        record: &OutboxRecord,
        replace: bool,
    ) -> Result<Vec<i64>, StoreError> {
        check(record)?;
        let targets: BTreeSet<&str> = targets.iter().copied().collect();
        for target in &targets {
            self.store.outbox(target, CHANGE)?;
        }
        let Some(name) = record.name.as_deref() else {
            for target in &targets {
                insert_copy(self.store, self.tx, target, record, targets.len()).await?;
            }
            return Ok(Vec::new());
        };
        let _turn = timer_turns::wait(self.tx).await;
        let slots = self.lock_name(name).await?;
        if replace {
            self.delete_rows(&rows_of(&slots, name)).await?;
        }
        let mut ids = Vec::new();
        for slot in &slots {
            if !targets.contains(slot.target) {
                self.release(slot).await?;
                continue;
            }
            let id = insert_copy(self.store, self.tx, slot.target, record, targets.len()).await?;
            let table = &self.store.tables().timer;
            let sql = format!("UPDATE {table} SET held_id = ? WHERE id = ?");
            self.execute(self.store.sql(&sql, vec![id.into(), slot.key.into()]))
                .await?;
            ids.push(id);
        }
        Ok(ids)
    }

    pub(super) async fn cancel(&self, timer: &TimerRef) -> Result<Cancellation, StoreError> {
        let _turn = timer_turns::wait(self.tx).await;
        let (rows, slots) = match timer {
            TimerRef::Name(name) => {
                let slots = self.lock_name(name).await?;
                (rows_of(&slots, name), slots)
            }
            TimerRef::Id(id) => {
                let rows = self.find(*id).await?;
                let names: BTreeSet<&str> =
                    rows.iter().filter_map(|row| row.1.as_deref()).collect();
                let mut slots = Vec::new();
                for name in names {
                    slots.extend(self.lock_name(name).await?);
                }
                // The name can belong to a later event by now.
                slots.retain(|slot| {
                    slot.held_id == NO_ROW || rows.iter().any(|row| row.0 == slot.held_id)
                });
                (rows, slots)
            }
            _ => return Ok(Cancellation::TooLate),
        };
        let result = self.delete_rows(&rows).await?;
        for slot in &slots {
            self.release(slot).await?;
        }
        Ok(result)
    }

    /// Locks a name in all targets, since its earlier event can have had other targets.
    async fn lock_name(&self, name: &str) -> Result<Vec<Slot<'a>>, StoreError> {
        let (store, dialect) = (self.store, self.store.dialect());
        let table = &store.tables().timer;
        let values = format!(
            "?, {}",
            dialect.fail_outside_transaction(&NO_ROW.to_string())
        );
        let lock = dialect.insert_or_lock(table, "held_id", &values);
        let lock_clause = dialect.for_update();
        let read = format!("SELECT held_id FROM {table} WHERE id = ?{lock_clause}");
        let mut slots = Vec::new();
        // Other transactions wait at the first row. On MySQL, they can deadlock if that row is deleted. The row of the default
        // target usually stays.
        let mut targets = Vec::from_iter(store.tables().outboxes().map(|(target, _)| target));
        targets.sort_by_key(|target| *target != DEFAULT_TARGET);
        for target in targets {
            let key = timer_names::key(store.service.name(), target, name);
            self.check_open().await?;
            self.execute(store.sql(&lock, vec![key.into()])).await?;
            let found = self.fetch(store.sql(&read, vec![key.into()]), |row| row.get("held_id"));
            let held_id = found.await?.pop().unwrap_or(NO_ROW);
            slots.push(Slot {
                target,
                key,
                held_id,
            });
        }
        Ok(slots)
    }

    async fn release(&self, slot: &Slot<'_>) -> Result<(), StoreError> {
        self.execute(timer_names::delete(self.store, slot.key, slot.held_id))
            .await
    }

    /// The ids and names of the rows of a message. This takes no lock, because it would lock gaps on MySQL.
    async fn find(&self, message_id: Uuid) -> Result<Vec<(i64, Option<String>)>, StoreError> {
        let store = self.store;
        let from = format!(
            "FROM {} WHERE message_id = ? AND reason = 'scheduled' AND {}",
            store.tables().held,
            store.service.owns("service")
        );
        let is_open = store.dialect().fail_outside_transaction("1");
        let sql = format!("SELECT id, timer_name, {is_open} AS is_open {from}");
        self.check_open().await?;
        let statement = store.sql(&sql, vec![message_id.into()]);
        let read = |row: Row<'_>| Ok((row.get("id")?, row.get("timer_name")?));
        let mut rows: Vec<(i64, Option<String>)> = self.fetch(statement, read).await?;
        // MySQL's snapshot can be older than the timer. Another connection finds the rows, and the transaction can lock them.
        // In a shared pool, the callers could have all connections.
        if rows.is_empty() && store.dialect().reads_old_snapshot() && !store.connections.shared() {
            let sql = format!("SELECT id, timer_name {from}");
            let statement = store.sql(&sql, vec![message_id.into()]);
            rows = store.fetch(CHANGE, statement, read).await?;
        }
        rows.sort();
        Ok(rows)
    }

    /// Deletes the rows of an event, unless the relay of one of its targets has taken it.
    async fn delete_rows(
        &self,
        rows: &[(i64, Option<String>)],
    ) -> Result<Cancellation, StoreError> {
        let (store, held) = (self.store, &self.store.tables().held);
        let lock = format!(
            "SELECT message_id, copies, timer_name, service, reason FROM {held} WHERE id = ?{}",
            store.dialect().for_update()
        );
        let mut locked = Vec::new();
        for (id, name) in rows {
            let found = self.fetch(store.sql(&lock, vec![(*id).into()]), |row| {
                // After a TRUNCATE of the held table, a name can lead to the row of another event.
                let is_own = row.get::<Option<String>>("timer_name")? == *name
                    && row.get::<Option<String>>("service")?.as_deref() == store.service.name()
                    && row.get::<String>("reason")? != "discarded";
                let copy = (
                    *id,
                    row.get::<Uuid>("message_id")?,
                    row.get::<u32>("copies")?,
                );
                Ok(is_own.then_some(copy))
            });
            locked.extend(found.await?.into_iter().flatten());
        }
        let delete = format!("DELETE FROM {held} WHERE id = ?");
        let mut result = Cancellation::TooLate;
        for (id, message_id, copies) in &locked {
            let waiting = locked.iter().filter(|other| other.1 == *message_id).count();
            if waiting >= *copies as usize {
                self.execute(store.sql(&delete, vec![(*id).into()])).await?;
                result = Cancellation::Cancelled;
            }
        }
        Ok(result)
    }

    /// On MariaDB, the next statement checks this instead.
    async fn check_open(&self) -> Result<(), StoreError> {
        let open = is_open(self.store, self.tx).await;
        match open.map_err(|error| failure(&error))? {
            true => Ok(()),
            false => Err(ended()),
        }
    }

    async fn execute(&self, statement: Statement) -> Result<(), StoreError> {
        let point = Failpoint::after(|| step(CHANGE, &statement));
        let done = self
            .tx
            .execute_raw(self.store.connections.always_tagged(statement))
            .await;
        done.map_err(|error| failure(&error))?;
        point.passed();
        Ok(())
    }

    async fn fetch<T>(
        &self,
        statement: Statement,
        read: impl FnMut(Row<'_>) -> Result<T, DbErr>,
    ) -> Result<Vec<T>, StoreError> {
        let rows = self
            .tx
            .query_all_raw(self.store.connections.always_tagged(statement))
            .await;
        let rows = rows.and_then(|rows| read_all(&rows, read));
        rows.map_err(|error| failure(&error))
    }
}

fn rows_of(slots: &[Slot<'_>], name: &str) -> Vec<(i64, Option<String>)> {
    let ids = slots.iter().map(|slot| slot.held_id);
    ids.filter(|id| *id != NO_ROW)
        .map(|id| (id, Some(name.to_owned())))
        .collect()
}

fn failure(error: &DbErr) -> StoreError {
    match code(error) {
        // The statement finds out that there is no transaction.
        Some(Code::MySql(1690)) => ended(),
        _ => failed(CHANGE, error),
    }
}
