//! Writes and deletes the rows of requests in `outbox_saga`, together with their events. `saga/row.rs` describes the rows.
//!
//! Each change uses the connection of its event. So a savepoint that rolls back takes both with it.

use outbox_core::{
    error::StoreError,
    internal::SagaAddress,
    store::{OutboxRecord, RequestTracking, Tracked},
};
use uuid::Uuid;

use super::{caller_transaction::CallerTransaction, cancellation, insert::key_or_null};
use crate::{
    SeaOrm,
    db::{
        clock::duration_micros,
        dialect::{Column, Fragment, Items, sql},
        tenant,
    },
};

/// The status of a row that exists only so that a transaction can lock its id.
pub(crate) const LOCKED: &str = "locked";
/// The status of a caller's request without an outcome.
pub(crate) const REQUESTED: &str = "requested";
/// The status of a step without an outcome, for which its saga does not wait.
pub(crate) const UNAWAITED: &str = "unawaited";

/// Returns the primary key of the request or step that `service` has sent with this message id.
pub(crate) fn request_id(service: &str, message_id: Uuid) -> Uuid {
    Uuid::new_v5(&message_id, service.as_bytes())
}

/// Returns [`request_id`] for the store's service.
pub(crate) fn own_request_id(store: &SeaOrm, message_id: Uuid) -> Uuid {
    request_id(store.service.name().unwrap_or_default(), message_id)
}

/// A request that is about to be published.
struct NewRequest<'a> {
    record: &'a OutboxRecord,
    /// This is `None` for the request of a caller.
    saga: Option<&'a SagaAddress>,
}

impl NewRequest<'_> {
    /// Returns the row's first status. A step becomes awaited when its saga is saved.
    const fn status(&self) -> &'static str {
        match self.saga {
            Some(_) => UNAWAITED,
            None => REQUESTED,
        }
    }

    fn tenant(&self) -> Option<Uuid> {
        self.record.tenant().as_deref().map(outbox_core::tenant::id)
    }

    /// Returns the hash by which a repetition is told from another request with the same id.
    fn fingerprint(&self) -> Uuid {
        let names = format!("{} {}", self.record.subject, self.record.event_type);
        let names = Uuid::new_v5(&Uuid::NAMESPACE_OID, names.as_bytes());
        Uuid::new_v5(&names, &self.record.payload)
    }
}

/// Changes the rows that belong to `records`, as `Store::track_requests` describes it.
pub(super) async fn track(
    tx: CallerTransaction<'_>,
    records: &[OutboxRecord],
) -> Result<Tracked, StoreError> {
    tx.check_open().await?;
    let mut requests = Vec::new();
    for record in records {
        match &record.tracking {
            Some(RequestTracking::Closes(row)) => return close(tx, *row).await,
            Some(RequestTracking::Opens { saga, .. }) => {
                let saga = saga.as_deref();
                let request = NewRequest { record, saga };
                if record.has_given_id
                    && let Some(earlier) = reserve(tx, &request).await?
                {
                    return Ok(earlier);
                }
                requests.push(request);
            }
            None => {}
        }
    }
    let mut rest = requests.as_slice();
    while !rest.is_empty() {
        let (chunk, next) = rest.split_at(tx.store.dialect().insert_chunk_size(rest.len()));
        insert(tx, chunk).await?;
        rest = next;
    }
    Ok(Tracked::New)
}

/// Locks the id of a request. If an earlier request has that id, returns how the two relate.
async fn reserve(
    tx: CallerTransaction<'_>,
    request: &NewRequest<'_>,
) -> Result<Option<Tracked>, StoreError> {
    let store = tx.store;
    let table = &store.tables().saga;
    let id = own_request_id(store, request.record.id);
    insert_or_lock(tx, id, &request.record.event_type).await?;
    let select = sql!(
        "SELECT status, saga_key, fingerprint, request_tenant FROM {table} WHERE id = ${id}{store.dialect().for_update()}"
    );
    let found = tx.fetch(store.statement(select), |row| {
        if row.get::<String>("status")? == LOCKED {
            return Ok(None);
        }
        // A repeated step would not be sent, and its saga would wait for an outcome that it may already have got.
        let has_step = request.saga.is_some() || row.get::<Option<String>>("saga_key")?.is_some();
        let is_equal = row.get::<Option<Uuid>>("fingerprint")? == Some(request.fingerprint())
            && !outbox_core::tenant::differ(row.get("request_tenant")?, request.tenant());
        Ok(Some(if is_equal && !has_step {
            Tracked::Repeated
        } else {
            Tracked::ReusedId
        }))
    });
    let earlier = found.await?.pop().flatten();
    if earlier.is_none() {
        delete(tx, id).await?;
    }
    // A repetition is not sent, so a request that is meant to replace a cancelled one would never run.
    if earlier == Some(Tracked::Repeated) && cancellation::is_requested(tx, request.record).await? {
        return Ok(Some(Tracked::ReusedId));
    }
    Ok(earlier)
}

/// Inserts a row with the status [`LOCKED`], or locks the row that has this id.
///
/// A locking read cannot lock a missing row. On MySQL it locks the gap in the index, and two transactions would deadlock
/// in that gap. An upsert of the primary key locks only its row.
pub(crate) async fn insert_or_lock(
    tx: CallerTransaction<'_>,
    id: Uuid,
    name: &str,
) -> Result<(), StoreError> {
    let store = tx.store;
    let columns = ["status", "service", "name", "started_at", "status_at"];
    let table = &store.tables().saga;
    let now = store.now();
    let values = sql!("${id}, '{LOCKED}', {store.service.literal()}, ${name}, {now}, {now}");
    let insert = store.dialect().insert_or_lock(table, &columns, &values);
    tx.execute(store.statement(insert)).await
}

async fn insert(tx: CallerTransaction<'_>, requests: &[NewRequest<'_>]) -> Result<(), StoreError> {
    let store = tx.store;
    let dialect = store.dialect();
    let texts = |text: for<'a> fn(&'a NewRequest<'_>) -> &'a str| {
        Items::Texts(
            requests
                .iter()
                .map(|request| text(request).to_owned())
                .collect(),
        )
    };
    let ids = requests
        .iter()
        .map(|request| own_request_id(store, request.record.id));
    let delays = requests
        .iter()
        .map(|request| duration_micros(request.record.delay.unwrap_or_default()));
    let due_at = |delay: &Fragment| store.later(dialect.fail_outside_transaction(delay));
    let mut columns = vec![
        Column::new("id", Items::Ids(ids.collect())),
        Column::new(
            "request_message",
            Items::Ids(requests.iter().map(|request| request.record.id).collect()),
        ),
        Column::constant("service", store.service.literal()),
        Column::new(
            "name",
            texts(|request| {
                request
                    .saga
                    .map_or(&request.record.event_type, |saga| &saga.name)
            }),
        ),
        Column::around(
            "saga_key",
            texts(|request| request.saga.map_or("", |saga| &saga.key)),
            |key| key_or_null(store, key),
        ),
        Column::new("status", texts(|request| request.status())),
        Column::constant("started_at", store.now()),
        Column::constant("status_at", store.now()),
        Column::around("due_at", Items::Numbers(delays.collect()), due_at),
        Column::new("event_type", texts(|request| &request.record.event_type)),
        Column::new("subject", texts(|request| &request.record.subject)),
        Column::new(
            "fingerprint",
            Items::Ids(requests.iter().map(NewRequest::fingerprint).collect()),
        ),
    ];
    columns.extend(tenant::column(
        dialect.backend(),
        "request_tenant",
        requests.iter().map(NewRequest::tenant),
    ));
    tx.execute(dialect.insert(&store.tables().saga, &columns, requests.len()))
        .await
}

/// Deletes the row of a request that a saga has taken. If the row is missing, the request already has its outcome.
async fn close(tx: CallerTransaction<'_>, row: Uuid) -> Result<Tracked, StoreError> {
    if !tx.store.tables().has_sagas || delete(tx, row).await? {
        return Ok(Tracked::New);
    }
    tracing::debug!("a request already has its outcome; a second one is not published");
    Ok(Tracked::Repeated)
}

/// Deletes a row of `outbox_saga`. Returns whether the row has existed.
pub(crate) async fn delete(tx: CallerTransaction<'_>, id: Uuid) -> Result<bool, StoreError> {
    let store = tx.store;
    let in_transaction = store.dialect().fail_outside_transaction(&sql!("1"));
    let delete =
        sql!("DELETE FROM {store.tables().saga} WHERE {in_transaction} = 1 AND id = ${id}");
    Ok(tx.change_rows(store.statement(delete)).await? > 0)
}
