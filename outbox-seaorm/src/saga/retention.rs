//! Prunes what sagas and requests have finished, and erases a saga or requests for an operator.

use std::{collections::HashSet, mem::take, time::Duration};

use outbox_core::{
    Store,
    error::{StoreError, StoreErrorKind},
    internal::RequestFailure,
    store::{Backlog, SagaRows},
};
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::{
    letters,
    row::{
        self, CLOSED, ENDED, FAILED, REPLIED, REQUESTED, SEEN, SagaChange, StateChange, UNAWAITED,
    },
    steps, taken_requests,
};
use crate::{
    Bus, SeaOrm,
    db::{
        dialect::{Fragment, padded, sql},
        id_pages::MAX_IDS,
        system_transaction::SystemTransaction,
    },
    dead_letter,
    outbox::caller_transaction::CallerTransaction,
};

const PRUNE: &str = "prune the sagas";
const ERASE: &str = "erase a saga";
/// The pause after a full page, which leaves the table to the handlers.
const PAUSE: Duration = Duration::from_millis(20);
/// A deletion reads the dead letters, because only their headers name the rows that they need. So pruning is rare while
/// the service has too many letters to count.
const INTERVAL_WITH_MANY_LETTERS: Duration = Duration::from_hours(1);

/// Deletes the finished rows among `rows` whose status is older than `age`.
///
/// Open sagas stay, with the steps and requests that they wait for or have to answer. So do a caller's requests without an
/// outcome or with a dead letter, and all rows of a saga that has a dead letter.
pub(crate) async fn prune(
    store: &SeaOrm,
    rows: &SagaRows,
    age: Duration,
) -> Result<(), StoreError> {
    if (rows.sagas.is_empty() && !rows.has_requests) || is_postponed(store).await? {
        return Ok(());
    }
    let is_old = sql!("status_at < {store.ago(age)}");
    if !rows.sagas.is_empty() {
        let names = Fragment::list(rows.sagas.keys());
        let condition = sql!(
            "status IN ('{ENDED}', '{UNAWAITED}', '{CLOSED}', '{SEEN}') AND name IN ({names}) AND {is_old}"
        );
        delete_all(store, condition, Spared::SagasWithLetters).await?;
    }
    if rows.has_requests {
        let mut types = row::names(store, REPLIED).await?;
        types.extend(row::names(store, FAILED).await?);
        if !types.is_empty() {
            let names = Fragment::list(padded(&types));
            let condition =
                sql!("status IN ('{REPLIED}', '{FAILED}') AND name IN ({names}) AND {is_old}");
            delete_all(store, condition, Spared::DeadRequests).await?;
        }
    }
    *store.inner.sagas_pruned_at.lock() = Some(Instant::now());
    Ok(())
}

async fn is_postponed(store: &SeaOrm) -> Result<bool, StoreError> {
    let pruned_at = *store.inner.sagas_pruned_at.lock();
    let is_recent = pruned_at.is_some_and(|at| at.elapsed() < INTERVAL_WITH_MANY_LETTERS);
    Ok(is_recent && dead_letter::read::count(store).await? >= Backlog::COUNT_LIMIT)
}

/// Deletes the requests of callers with this type that have no outcome. If an outcome still comes, it gets a new row.
pub(crate) async fn forget_requests(store: &SeaOrm, event_type: &str) -> Result<(), StoreError> {
    let condition = sql!("status = '{REQUESTED}' AND name = ${event_type}");
    delete_all(store, condition, Spared::Nothing).await
}

/// The rows that a deletion leaves, because a dead letter needs them.
#[derive(Clone, Copy)]
enum Spared {
    Nothing,
    /// All rows of the sagas with a dead letter.
    SagasWithLetters,
    DeadRequests,
}

#[derive(Default)]
struct NeededRows {
    saga_keys: HashSet<String>,
    ids: HashSet<Uuid>,
}

impl Spared {
    async fn find(self, store: &SeaOrm) -> Result<NeededRows, StoreError> {
        let mut needed = NeededRows::default();
        match self {
            Self::Nothing => {}
            Self::SagasWithLetters => needed.saga_keys = letters::needed_keys(store).await?,
            Self::DeadRequests => needed.ids = letters::needed_requests(store).await?,
        }
        Ok(needed)
    }
}

/// Deletes the service's rows that meet `condition`, except the `spared` ones.
///
/// The rows are read without locks, and then deleted by their keys. A DELETE by time would also lock open sagas on MySQL.
async fn delete_all(store: &SeaOrm, condition: Fragment, spared: Spared) -> Result<(), StoreError> {
    let table = &store.tables().saga;
    let own = store.service.owns("service");
    let mut needed: Option<NeededRows> = None;
    let mut kept = 0_i64;
    loop {
        let select = sql!(
            "SELECT id, saga_key FROM {table} WHERE {own} AND {condition} \
             ORDER BY status, name, status_at LIMIT {MAX_IDS} OFFSET ${kept}"
        );
        let page = store.fetch(PRUNE, store.statement(select), |row| {
            Ok((
                row.get::<Uuid>("id")?,
                row.get::<Option<String>>("saga_key")?,
            ))
        });
        let page = page.await?;
        if page.is_empty() {
            return Ok(());
        }
        let needed = match &mut needed {
            Some(rows) => rows,
            None => needed.insert(spared.find(store).await?),
        };
        let mut ids = Vec::new();
        for (id, key) in &page {
            match key {
                Some(key) if needed.saga_keys.contains(key) => kept += 1,
                _ if needed.ids.contains(id) => kept += 1,
                _ => ids.push(*id),
            }
        }
        if !ids.is_empty() {
            let delete_by_ids =
                store
                    .dialect()
                    .delete_by_ids(table, &Fragment::list(padded(&ids)), &own);
            // The condition is repeated, because a key can have started again, and a step can have got its outcome.
            let delete = sql!("{delete_by_ids} AND {condition}");
            store.execute(PRUNE, store.statement(delete)).await?;
        }
        if page.len() < MAX_IDS {
            return Ok(());
        }
        sleep(PAUSE).await;
    }
}

/// Deletes the state of a saga. An open saga ends: its deadlines are cancelled, and the requests that it has not answered
/// fail. Returns `false` if the saga does not exist.
///
/// The row stays until it is pruned, so that the saga's later messages do not wait for a start.
pub(crate) async fn erase(bus: &Bus, name: &str, key: &str) -> Result<bool, StoreError> {
    let store = bus.store();
    let address = row::address(store, name, key);
    let system = SystemTransaction::begin(store, ERASE).await?;
    let connection = system.connection()?;
    let tx = CallerTransaction {
        store,
        tx: connection,
        operation: ERASE,
    };
    let erasing = async {
        let Some(mut saga) = row::lock(tx, &address).await?.row else {
            return Ok(false);
        };
        steps::stop_awaiting(tx, saga.run).await?;
        for request in taken_requests::unanswered(tx, saga.run).await? {
            let failing = bus
                .0
                .fail_request(connection, &request, RequestFailure::SagaEnded);
            let failed = |error| StoreError::new(StoreErrorKind::Other, ERASE, error);
            failing.await.map_err(failed)?;
        }
        for deadline in take(&mut saga.journal.deadlines) {
            let _ = store
                .cancel_timer(connection.into(), &deadline.message_id.into(), None)
                .await?;
        }
        saga.journal.steps.clear();
        saga.journal.fields.clear();
        let change = SagaChange {
            new_run: None,
            status: (!saga.is_ended).then_some(ENDED),
            state: StateChange::Erase,
            journal: &saga.journal,
        };
        row::update(tx, &address, change).await.map(|()| true)
    };
    let existed = store.within_timeout(ERASE, erasing).await?;
    system.commit().await?;
    bus.0.notify_relay();
    Ok(existed)
}
