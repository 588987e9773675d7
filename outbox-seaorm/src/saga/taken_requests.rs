//! Records the requests that a saga answers later. The outcome of such a request deletes its row (`outbox/requests.rs`).

use bytes::Bytes;
use outbox_core::{
    error::StoreError,
    internal::{SagaAddress, TakenRequest},
};
use sea_orm::DbErr;
use uuid::Uuid;

use super::row::{self, RelatedRow, TAKEN};
use crate::{SeaOrm, db::dialect::sql, outbox::caller_transaction::CallerTransaction};

/// Records a request with a run of `saga`. Returns `false` if the request needs no row.
pub(super) async fn insert(
    tx: CallerTransaction<'_>,
    saga: &SagaAddress,
    run: Uuid,
    request: &TakenRequest,
) -> Result<bool, StoreError> {
    let Some(id) = request.row() else {
        return Ok(false);
    };
    let taken = RelatedRow {
        id,
        saga,
        status: TAKEN,
        run: Some(run),
        journal: serde_json::to_vec(request).ok(),
    };
    row::insert_new(tx, taken).await
}

/// Locks and reads the requests of a run that have no outcome.
pub(super) async fn unanswered(
    tx: CallerTransaction<'_>,
    run: Uuid,
) -> Result<Vec<TakenRequest>, StoreError> {
    let store = tx.store;
    let table = &store.tables().saga;
    let by_run = store.dialect().by_index(table, "run");
    let select = sql!(
        "SELECT journal FROM {table}{by_run} WHERE run = ${run} AND status = '{TAKEN}'{store.dialect().for_update()}"
    );
    let unreadable =
        |_| DbErr::Type("the row of a request was changed by hand, and cannot be read".to_owned());
    let requests = tx.fetch(store.statement(select), |row| {
        serde_json::from_slice(&row.get::<Bytes>("journal")?).map_err(unreadable)
    });
    requests.await
}

/// Counts the requests of a run that have no outcome.
pub(super) async fn count(store: &SeaOrm, run: Uuid) -> Result<u64, StoreError> {
    let statement = store.statement(sql!("SELECT COUNT(*) AS requests FROM {store.tables().saga} WHERE run = ${run} AND status = '{TAKEN}'"));
    let count = store.fetch_one("count the requests of a saga", statement, |row| {
        row.get("requests")
    });
    Ok(count.await?.unwrap_or_default())
}
