//! Sets, replaces and cancels delayed events in the caller's transaction.
//!
//! A cancellation races with the relay for the event's held row, and the first to lock the row wins. The relay skips locked
//! rows, so it never waits for the application.
//!
//! A transaction locks the event's [name](super::timer_names) before the held rows. It locks only by primary keys that
//! exist. For any other search, MySQL would also lock the gaps between index entries, and the relay's INSERTs into
//! those gaps would wait.

use std::collections::BTreeSet;

use outbox_core::{
    error::{StoreError, StoreErrorKind},
    internal::SagaAddress,
    store::{Cancellation, OutboxRecord, TimerRef},
    tenant, wire,
};
use uuid::Uuid;

use super::{
    caller_transaction::CallerTransaction,
    insert::{check, insert_copy},
    request_failure::CancelledRequest,
    rows, timer_lock, timer_names,
};
use crate::{
    SeaOrm,
    db::{
        dialect::{Query, sql},
        error::refused,
        rows::SqlRow,
        tables::DEFAULT_TARGET,
        tenant::differs_in,
    },
};

const CHANGE: &str = "change a delayed event";
/// The `held_id` of a row of `outbox_timer` that points to no event. Such a row was inserted only so that the
/// transaction can lock the timer's name.
const NO_ROW: i64 = 0;

/// The delayed events of a service, in one transaction.
pub(super) struct Timers<'a> {
    store: &'a SeaOrm,
    tx: &'a dyn Query,
}

/// What happens to an earlier scheduled event when a new event takes its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EarlierEvent {
    Cancel,
    /// The earlier event loses the name, and is still published.
    Keep,
}

/// A locked row of `outbox_timer`: a timer's name in one target.
struct LockedName<'a> {
    target: &'a str,
    key: Uuid,
    held_id: i64,
}

/// A row of the held table that is to be cancelled. The order by `id` is the order in which such rows are locked.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct TimerRow {
    id: i64,
    name: Option<String>,
}

/// A locked row of a scheduled event.
struct LockedRow {
    id: i64,
    message_id: Uuid,
    /// The number of rows with which the event was written, one per target.
    copies: u32,
    /// Whether the event is a request whose outcome a saga waits for.
    is_step: bool,
    /// What the asker gets, if the event is a request.
    failure: Option<CancelledRequest>,
    tenant: Option<String>,
}

impl<'a> Timers<'a> {
    pub(super) const fn new(store: &'a SeaOrm, tx: &'a dyn Query) -> Self {
        Self { store, tx }
    }

    /// Writes the delayed event `record` for each target. Returns the ids of the held rows if the event has a name.
    pub(super) async fn set(
        &self,
        targets: &[&str],
        record: &OutboxRecord,
        earlier: EarlierEvent,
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
        let _lock = timer_lock::acquire(self.tx).await;
        let locked_names = self.lock_name(name).await?;
        if earlier == EarlierEvent::Cancel {
            let tenant = record.tenant().as_deref().map(tenant::id);
            self.delete_rows(&rows_of(&locked_names, name), tenant)
                .await?;
        }
        let mut ids = Vec::new();
        for locked in &locked_names {
            if !targets.contains(locked.target) {
                self.delete_name(locked).await?;
                continue;
            }
            let id = insert_copy(self.store, self.tx, locked.target, record, targets.len()).await?;
            let table = &self.store.tables().timer;
            let sql = sql!("UPDATE {table} SET held_id = ${id} WHERE id = ${locked.key}");
            self.caller().execute(self.store.statement(sql)).await?;
            ids.push(id);
        }
        Ok(ids)
    }

    /// Cancels a delayed event in all its targets, or in none if a relay has already taken one of its rows.
    ///
    /// `tenant` is the caller's. It finds no event of another tenant by its id, and gets an error for the name of such an event.
    pub(super) async fn cancel(
        &self,
        timer: &TimerRef,
        tenant: Option<Uuid>,
    ) -> Result<Cancellation, StoreError> {
        let _lock = timer_lock::acquire(self.tx).await;
        let rows;
        let locked_names;
        match timer {
            TimerRef::Name(name) => {
                locked_names = self.lock_name(name).await?;
                rows = rows_of(&locked_names, name);
            }
            TimerRef::Id(id) => {
                self.lock_id(*id).await?;
                rows = self.find(*id, tenant).await?;
                locked_names = self.lock_names_of(&rows).await?;
            }
            _ => return Ok(Cancellation::TooLate),
        }
        let result = self.delete_rows(&rows, tenant).await?;
        for locked in &locked_names {
            self.delete_name(locked).await?;
        }
        Ok(result)
    }

    /// Makes other transactions that cancel or publish the message `id` wait for this one. Each of them then sees the
    /// cancellations that have committed before it, so the later commit decides.
    pub(super) async fn lock_id(&self, id: Uuid) -> Result<(), StoreError> {
        let store = self.store;
        let dialect = store.dialect();
        if dialect.has_single_writer() {
            return Ok(());
        }
        // No target has an empty name, so this is no timer's key. The deleted row stays locked until the commit.
        let key = timer_names::key(store.service.name(), "", &id.to_string());
        let no_row = dialect.fail_outside_transaction(&sql!("{NO_ROW}"));
        let lock = dialect.insert_or_lock(
            &store.tables().timer,
            &["held_id"],
            &sql!("${key}, {no_row}"),
        );
        self.caller().check_open().await?;
        self.caller().execute(store.statement(lock)).await?;
        self.caller()
            .execute(timer_names::delete(store, key, NO_ROW))
            .await
    }

    /// Locks the timer names of `rows`, and returns the names that the caller may delete. A name that a later event has
    /// taken meanwhile is left out, so that the later event keeps it.
    async fn lock_names_of(&self, rows: &[TimerRow]) -> Result<Vec<LockedName<'a>>, StoreError> {
        let names: BTreeSet<&str> = rows.iter().filter_map(|row| row.name.as_deref()).collect();
        let mut locked_names = Vec::new();
        for name in names {
            locked_names.extend(self.lock_name(name).await?);
        }
        locked_names.retain(|locked| {
            locked.held_id == NO_ROW || rows.iter().any(|row| row.id == locked.held_id)
        });
        Ok(locked_names)
    }

    /// Locks a timer's name in all targets of the store. The event that has the name now can have other targets than
    /// the event that replaces it.
    async fn lock_name(&self, name: &str) -> Result<Vec<LockedName<'a>>, StoreError> {
        let store = self.store;
        let dialect = store.dialect();
        let table = &store.tables().timer;
        let no_row = dialect.fail_outside_transaction(&sql!("{NO_ROW}"));
        let mut locked_names = Vec::new();
        // Other transactions with this name wait for the row that is locked first. On MySQL, they can deadlock if that
        // row is then deleted, as is the row of each target that the event does not go to. Most events go to the
        // default target, so its row is locked first.
        let mut targets = Vec::from_iter(store.tables().outboxes().map(|(target, _)| target));
        targets.sort_by_key(|target| *target != DEFAULT_TARGET);
        for target in targets {
            let key = timer_names::key(store.service.name(), target, name);
            let lock = dialect.insert_or_lock(table, &["held_id"], &sql!("${key}, {no_row}"));
            let read = sql!("SELECT held_id FROM {table} WHERE id = ${key}{dialect.for_update()}");
            self.caller().check_open().await?;
            self.caller().execute(store.statement(lock)).await?;
            let found = self
                .caller()
                .fetch(store.statement(read), |row| row.get("held_id"));
            let held_id = found.await?.pop().unwrap_or(NO_ROW);
            locked_names.push(LockedName {
                target,
                key,
                held_id,
            });
        }
        Ok(locked_names)
    }

    async fn delete_name(&self, locked: &LockedName<'_>) -> Result<(), StoreError> {
        self.caller()
            .execute(timer_names::delete(self.store, locked.key, locked.held_id))
            .await
    }

    /// Finds the scheduled rows of a message. The query takes no lock, because MySQL would also lock the gaps in the
    /// index, and so block INSERTs.
    async fn find(
        &self,
        message_id: Uuid,
        tenant: Option<Uuid>,
    ) -> Result<Vec<TimerRow>, StoreError> {
        let store = self.store;
        let is_own = store.service.owns("service");
        let from = sql!(
            "FROM {store.tables().held} WHERE message_id = ${message_id} AND reason = 'scheduled' AND {is_own}"
        );
        let is_open = store.dialect().fail_outside_transaction(&sql!("1"));
        let sql = sql!("SELECT id, timer_name, headers, {is_open} AS is_open {from}");
        self.caller().check_open().await?;
        let statement = store.statement(sql);
        let read = |row: SqlRow<'_>| {
            let timer = TimerRow {
                id: row.get("id")?,
                name: row.get("timer_name")?,
            };
            let is_own = tenant.is_none() || !differs_in(&row.get::<String>("headers")?, tenant);
            Ok(is_own.then_some(timer))
        };
        let mut rows = self.caller().fetch(statement, read).await?;
        // On MySQL, the transaction's snapshot can be older than the timer, and then lacks its rows. So the query is
        // repeated on another connection. The transaction can still lock the rows, because a locking read ignores the
        // snapshot. With `share_connections`, the query is not repeated: callers like this one could hold all
        // connections of the pool, and each would wait for a second one.
        if rows.iter().all(Option::is_none)
            && store.dialect().reads_old_snapshot()
            && !store.connections.shared()
        {
            let sql = sql!("SELECT id, timer_name, headers {from}");
            let statement = store.statement(sql);
            rows = store.fetch(CHANGE, statement, read).await?;
        }
        let mut rows = Vec::from_iter(rows.into_iter().flatten());
        rows.sort();
        Ok(rows)
    }

    /// Deletes the held rows of an event, one per target. Deletes none if a relay has already moved one of them to its
    /// outbox, so that the event is cancelled for all targets or for none. The asker of a request gets a failure.
    async fn delete_rows(
        &self,
        rows: &[TimerRow],
        tenant: Option<Uuid>,
    ) -> Result<Cancellation, StoreError> {
        let locked = self.lock_rows(rows).await?;
        if locked
            .iter()
            .any(|row| tenant::differ(row.tenant.as_deref().map(tenant::id), tenant))
        {
            let why =
                "a delayed event of another tenant has this name: put the tenant into each name";
            return Err(refused(StoreErrorKind::Configuration, CHANGE, why));
        }
        if BTreeSet::from_iter(locked.iter().filter_map(|row| row.tenant.as_ref())).len() > 1 {
            let why = "delayed events of several tenants have this id: cancel it inside `with_tenant(..)`";
            return Err(refused(StoreErrorKind::Configuration, CHANGE, why));
        }
        if let Some(step) = locked.iter().find(|row| row.is_step) {
            let why = format!(
                "event {} is the step of a saga, which cannot be cancelled. To send a request that can be cancelled, set a \
                 deadline, and publish the request in its handler",
                step.message_id
            );
            return Err(refused(StoreErrorKind::Configuration, CHANGE, why));
        }
        let held = &self.store.tables().held;
        let mut result = Cancellation::TooLate;
        for row in &locked {
            let remaining = locked
                .iter()
                .filter(|other| other.message_id == row.message_id)
                .count();
            if remaining >= row.copies as usize {
                let delete = sql!("DELETE FROM {held} WHERE id = ${row.id}");
                self.caller().execute(self.store.statement(delete)).await?;
                if let Some(failure) = &row.failure {
                    failure.publish(self.store, self.tx).await?;
                }
                result = Cancellation::Cancelled;
            }
        }
        Ok(result)
    }

    /// Locks `rows`, and returns the ones that are still in the held table and are not discarded.
    async fn lock_rows(&self, rows: &[TimerRow]) -> Result<Vec<LockedRow>, StoreError> {
        let store = self.store;
        let held = &store.tables().held;
        let mut locked = Vec::new();
        for TimerRow { id, name } in rows {
            let lock = sql!(
                "SELECT message_id, event_type, event_version, subject, ordering_key, headers, target, copies, timer_name, \
             service, reason FROM {held} WHERE id = ${id}{store.dialect().for_update()}"
            );

            let found = self.caller().fetch(store.statement(lock), |row| {
                // After a TRUNCATE of the held table, a name can lead to the row of another event.
                let is_own = row.get::<Option<String>>("timer_name")? == *name
                    && row.get::<Option<String>>("service")?.as_deref() == store.service.name()
                    && row.get::<String>("reason")? != "discarded";
                let event = rows::outbox(row);
                let target: String = row.get("target")?;
                let locked_row = LockedRow {
                    id: *id,
                    message_id: event.id,
                    copies: row.get("copies")?,
                    is_step: SagaAddress::of_asker(&event.headers).is_some(),
                    failure: CancelledRequest::of_row(store, &target, &event),
                    tenant: wire::stated_tenant_of_row(&event.headers),
                };
                Ok(is_own.then_some(locked_row))
            });
            locked.extend(found.await?.into_iter().flatten());
        }
        Ok(locked)
    }

    const fn caller(&self) -> CallerTransaction<'a> {
        CallerTransaction {
            store: self.store,
            tx: self.tx,
            operation: CHANGE,
        }
    }
}

/// Returns the held rows to which the timer `name` leads.
fn rows_of(locked_names: &[LockedName<'_>], name: &str) -> Vec<TimerRow> {
    let ids = locked_names.iter().map(|locked| locked.held_id);
    ids.filter(|id| *id != NO_ROW)
        .map(|id| TimerRow {
            id,
            name: Some(name.to_owned()),
        })
        .collect()
}
