//! Reads the events that wait in the outbox of a target.

use outbox_core::{error::StoreError, store::OutboxRow};
use uuid::Uuid;

use crate::{
    SeaOrm,
    db::dialect::{Fragment, MESSAGE, sql},
    outbox::rows,
    queue::message::without_payload,
};

const READ: &str = "read the events that wait in the outbox";
const PAGE: usize = 1000;

/// Reads a page of the events behind the number `after`, without their payloads. The events of all services are included,
/// because each service's consumers can take them.
pub(crate) async fn page(
    store: &SeaOrm,
    target: &str,
    after: i64,
) -> Result<Vec<OutboxRow>, StoreError> {
    let page = sql!("seq > ${after} ORDER BY seq LIMIT {PAGE}");
    select(store, target, &without_payload(MESSAGE), &page).await
}

/// Reads the service's event `id`, with its payload. The outboxes have no index on ids, so this can read all their rows.
pub(crate) async fn load(store: &SeaOrm, id: Uuid) -> Result<Option<OutboxRow>, StoreError> {
    let is_visible = store.service.sees("service");
    let wanted = sql!("message_id = ${id} AND {is_visible} LIMIT 1");
    for (target, _) in store.tables().outboxes() {
        if let Some(row) = select(store, target, MESSAGE, &wanted).await?.pop() {
            return Ok(Some(row));
        }
    }
    Ok(None)
}

async fn select(
    store: &SeaOrm,
    target: &str,
    columns: &str,
    condition: &Fragment,
) -> Result<Vec<OutboxRow>, StoreError> {
    let table = store.outbox(target, READ)?;
    let occurred_micros = store.micros("occurred_at");
    let select = sql!(
        "SELECT seq, {columns}, {occurred_micros} AS occurred_micros FROM {table} WHERE {condition}"
    );
    store
        .fetch(READ, store.statement(select), |row| Ok(rows::outbox(row)))
        .await
}
