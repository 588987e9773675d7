//! Deletes discarded dead letters and events, and the payloads from before edits.

use std::time::Duration;

use outbox_core::error::StoreError;
use sea_orm::Value;

use crate::{
    SeaOrm,
    db::{
        clock::duration_micros,
        dialect::{binds, padded},
    },
    outbox::held,
};

/// How long a discarded message can be restored, and how long the old payload of an edited one is kept. A runtime deletes them
/// within an hour afterwards.
pub const RESTORABLE_FOR: Duration = Duration::from_hours(7 * 24);

const PRUNE: &str = "delete discarded messages";
const PAGE: usize = 512;

pub(crate) async fn prune(store: &SeaOrm) -> Result<(), StoreError> {
    let tables = store.tables();
    let letters = format!(
        "{} AND state IN ('discarded', 'superseded', 'deleted') AND discarded_at",
        store.service.owns("service")
    );
    let events = format!(
        "{} AND reason IN ('discarded', 'superseded') AND due_at",
        held::own(store)
    );
    for (table, id, rows) in [
        (&tables.dead_letter, "number", letters),
        (&tables.held, "id", events),
    ] {
        let expired = format!("FROM {table} WHERE {rows} < {}", expired_before(store));
        let select = store.sql(&format!("SELECT {id} {expired} LIMIT {PAGE}"), vec![]);
        loop {
            let ids = store
                .fetch(PRUNE, select.clone(), |row| {
                    row.get::<i64>(id).map(Value::from)
                })
                .await?;
            if ids.is_empty() {
                break;
            }
            let ids: Vec<_> = padded(&ids).cloned().collect();
            let delete = format!("DELETE {expired} AND {id} IN ({})", binds(ids.len()));
            store.execute(PRUNE, store.sql(&delete, ids)).await?;
        }
    }
    Ok(())
}

/// The expression for the time before which a discarded message has expired.
pub(crate) fn expired_before(store: &SeaOrm) -> String {
    store.dialect().add_micros(
        &store.statement_time(),
        &format!("(-{})", duration_micros(RESTORABLE_FOR)),
    )
}
