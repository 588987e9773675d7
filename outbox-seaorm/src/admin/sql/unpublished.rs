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

/// The services whose events are read.
#[derive(Clone, Copy)]
pub(crate) enum Publishers {
    OwnService,
    /// A service's consumers can take the events of each service in the database.
    All,
}

/// Reads a page of the events behind the number `after`, without their payloads.
pub(crate) async fn page(
    store: &SeaOrm,
    target: &str,
    publishers: Publishers,
    after: i64,
) -> Result<Vec<OutboxRow>, StoreError> {
    let is_wanted = match publishers {
        Publishers::OwnService => store.service.sees("service"),
        Publishers::All => sql!("1 = 1"),
    };
    let page = sql!("seq > ${after} AND {is_wanted} ORDER BY seq LIMIT {PAGE}");
    select(store, target, &without_payload(sql!("{MESSAGE}")), &page).await
}

/// Reads the service's event `id`, with its payload. The outboxes have no index on ids, so this can read all their rows.
pub(crate) async fn load(store: &SeaOrm, id: Uuid) -> Result<Option<OutboxRow>, StoreError> {
    let is_visible = store.service.sees("service");
    let wanted = sql!("message_id = ${id} AND {is_visible} LIMIT 1");
    for (target, _) in store.tables().outboxes() {
        if let Some(row) = select(store, target, &sql!("{MESSAGE}"), &wanted)
            .await?
            .pop()
        {
            return Ok(Some(row));
        }
    }
    Ok(None)
}

async fn select(
    store: &SeaOrm,
    target: &str,
    columns: &Fragment,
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
