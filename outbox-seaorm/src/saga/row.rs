//! Identifies, locks and writes the rows of `outbox_saga`.
//!
//! | `status` | the row | further columns |
//! |---|---|---|
//! | `locked` | exists only so that a transaction can lock its id. It is changed or deleted before the commit | |
//! | `open`, `ended` | is a saga | `state` is JSON, and NULL after an erasure. `journal` is a [`Journal`]. `due_at` is the first deadline |
//! | `awaited` | is a step without an outcome, which its saga counts | `event_type`, `subject`. `due_at` is when it is sent |
//! | `watched` | is a step without an outcome, whose saga handles only its failure | the same |
//! | `unawaited` | is a request of a saga without an outcome, whose saga has ended or handles no outcome | the same |
//! | `closed` | is a step with its outcome | `fingerprint` identifies the outcome |
//! | `seen` | is any other message that a saga has got | |
//! | `taken` | is a request that a saga has to answer | `journal` has what its failure needs |
//! | `requested` | is a caller's request without an outcome | as `awaited`. `fingerprint` is a hash of the request |
//! | `replied`, `failed` | is a caller's request with its first outcome | `state` is the payload, and `journal` its format |
//!
//! The rows that belong to a saga have its `name` and `saga_key`. A key can start again, so each start gets a new `run`,
//! which the saga's steps and taken requests also have. A saga from before release 0.1 has no `run`, and uses its `id`.
//! `status_at` is the time at which the row got its status.

use std::time::SystemTime;

use bytes::Bytes;
use outbox_core::{error::StoreError, internal::SagaAddress};
use sea_orm::DbErr;
use uuid::Uuid;

use super::{early_journal, journal::Journal};
pub(super) use crate::outbox::requests::{LOCKED, REQUESTED, UNAWAITED};
use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, sql},
        index_scan::distinct,
        rows::SqlRow,
    },
    outbox::caller_transaction::CallerTransaction,
};

pub(super) const OPEN: &str = "open";
pub(super) const ENDED: &str = "ended";
pub(super) const AWAITED: &str = "awaited";
pub(super) const WATCHED: &str = "watched";
pub(super) const CLOSED: &str = "closed";
pub(super) const SEEN: &str = "seen";
pub(super) const TAKEN: &str = "taken";
pub(super) const REPLIED: &str = "replied";
pub(super) const FAILED: &str = "failed";

/// Returns the address of a saga of the store's service.
pub(crate) fn address(store: &SeaOrm, name: &str, key: &str) -> SagaAddress {
    SagaAddress {
        service: store.service.name().unwrap_or_default().to_owned(),
        name: name.to_owned(),
        key: key.to_owned(),
    }
}

/// Returns the primary key of a saga.
pub(super) fn saga_id(saga: &SagaAddress) -> Uuid {
    Uuid::new_v5(&Uuid::NAMESPACE_OID, saga.to_string().as_bytes())
}

/// Returns the SQL after `FROM` for the service's rows with `status`. `index` is the suffix of the index that reads them.
pub(super) fn with_status(store: &SeaOrm, index: &'static str, status: &'static str) -> Fragment {
    let table = &store.tables().saga;
    let is_own = store.service.owns("service");
    sql!("{table}{store.dialect().by_index(table, index)} WHERE {is_own} AND status = '{status}'")
}

/// Lists the names of the service's rows with `status`.
pub(super) async fn names(store: &SeaOrm, status: &'static str) -> Result<Vec<String>, StoreError> {
    let rows = with_status(store, "status", status);
    distinct(store, "list the names of sagas and requests", "name", &rows).await
}

/// A new row that belongs to a saga.
pub(super) struct RelatedRow<'a> {
    pub(super) id: Uuid,
    pub(super) saga: &'a SagaAddress,
    pub(super) status: &'static str,
    pub(super) run: Option<Uuid>,
    pub(super) journal: Option<Vec<u8>>,
}

/// Inserts a row. Returns `false` if a row has its id.
pub(super) async fn insert_new(
    tx: CallerTransaction<'_>,
    row: RelatedRow<'_>,
) -> Result<bool, StoreError> {
    let store = tx.store;
    let now = store.now();
    let insert = sql!(
        "INSERT INTO {store.tables().saga} (id, name, saga_key, run, journal, status, service, started_at, status_at) \
         VALUES (${row.id}, ${row.saga.name}, ${row.saga.key}, ${row.run}, ${row.journal}, '{row.status}', \
         {store.service.literal()}, {now}, {now})"
    );
    tx.insert_new(store.statement(insert)).await
}

/// The row of a saga that has started.
pub(super) struct SagaRow {
    pub(super) is_ended: bool,
    pub(super) run: Uuid,
    /// A build before release 0.1 has started the run. The requests of that build name no asker, and neither do their outcomes.
    pub(super) is_early: bool,
    /// This is `None` if an operator has erased the state.
    pub(super) state: Option<Bytes>,
    pub(super) journal: Journal,
}

impl SagaRow {
    pub(super) const COLUMNS: &str = "id, status, run, state, journal";

    /// Reads [`COLUMNS`](Self::COLUMNS). Returns `None` if the saga has not started.
    pub(super) fn read(row: SqlRow<'_>) -> Result<Option<Self>, DbErr> {
        let status: String = row.get("status")?;
        if status == LOCKED {
            return Ok(None);
        }
        let journal: Bytes = row.get("journal")?;
        let unreadable = |_| {
            DbErr::Type(
                "the column `journal` of a saga was changed by hand, and cannot be read".to_owned(),
            )
        };
        let run: Option<Uuid> = row.get("run")?;
        Ok(Some(Self {
            is_ended: status != OPEN,
            run: run.map_or_else(|| row.get("id"), Ok)?,
            is_early: run.is_none(),
            state: row.get("state")?,
            journal: serde_json::from_slice(&journal)
                .or_else(|_| early_journal::read(&journal))
                .map_err(unreadable)?,
        }))
    }
}

/// Returns whether an [early](SagaRow::is_early) saga with this name is open. Such sagas are the oldest, so one row tells.
pub(super) async fn has_open_early_saga(
    tx: CallerTransaction<'_>,
    name: &str,
) -> Result<bool, StoreError> {
    let open = with_status(tx.store, "status", OPEN);
    let select = sql!("SELECT run FROM {open} AND name = ${name} ORDER BY status_at LIMIT 1");
    let runs = tx.fetch(tx.store.statement(select), |row| {
        row.get::<Option<Uuid>>("run")
    });
    Ok(runs.await? == [None])
}

/// The result of [`lock`].
#[derive(Default)]
pub(super) struct LockedSaga {
    /// This is `None` if the saga has not started.
    pub(super) row: Option<SagaRow>,
    /// The database's time. This is `None` if there was no row to lock.
    pub(super) now: Option<SystemTime>,
}

/// Locks and reads a saga. Unlike a plain query, a locking read sees the latest commit also in MySQL's older snapshot.
pub(super) async fn lock(
    tx: CallerTransaction<'_>,
    saga: &SagaAddress,
) -> Result<LockedSaga, StoreError> {
    let store = tx.store;
    let select = sql!(
        "SELECT {SagaRow::COLUMNS}, {store.now_micros()} AS locked_at FROM {store.tables().saga} \
         WHERE id = ${saga_id(saga)}{store.dialect().for_update()}"
    );
    let found = tx.fetch(store.statement(select), |row| {
        Ok(LockedSaga {
            row: SagaRow::read(row)?,
            now: row.get("locked_at")?,
        })
    });
    Ok(found.await?.pop().unwrap_or_default())
}

/// The new content of a locked saga.
pub(super) struct SagaChange<'a> {
    /// The id of the run that starts with this change.
    pub(super) new_run: Option<Uuid>,
    /// With `None`, the status stays.
    pub(super) status: Option<&'static str>,
    pub(super) state: StateChange,
    pub(super) journal: &'a Journal,
}

impl<'a> SagaChange<'a> {
    /// Returns a change that leaves all but the journal as it is.
    pub(super) const fn of_journal(journal: &'a Journal) -> Self {
        Self {
            new_run: None,
            status: None,
            state: StateChange::Keep,
            journal,
        }
    }
}

pub(super) enum StateChange {
    Keep,
    Replace(Vec<u8>),
    Erase,
}

/// Writes a saga that `tx` has locked.
pub(super) async fn update(
    tx: CallerTransaction<'_>,
    saga: &SagaAddress,
    change: SagaChange<'_>,
) -> Result<(), StoreError> {
    let store = tx.store;
    let journal = serde_json::to_vec(change.journal).unwrap_or_default();
    let due_at = store.timestamp(change.journal.first_due_at());
    let mut changes = vec![sql!("journal = ${journal}, due_at = {due_at}")];
    match change.state {
        StateChange::Keep => {}
        StateChange::Replace(state) => changes.push(sql!("state = ${state}")),
        StateChange::Erase => changes.push(sql!("state = NULL")),
    }
    if let Some(run) = change.new_run {
        changes.push(sql!(
            "run = ${run}, saga_key = ${saga.key}, started_at = {store.now()}"
        ));
    }
    if let Some(status) = change.status {
        changes.push(sql!("status = '{status}', status_at = {store.now()}"));
    }
    let changes = Fragment::join(changes, ", ");
    let in_transaction = store.dialect().fail_outside_transaction(&sql!("1"));
    let update = sql!(
        "UPDATE {store.tables().saga} SET {changes} WHERE {in_transaction} = 1 AND id = ${saga_id(saga)}"
    );
    tx.execute(store.statement(update)).await
}
