//! Finds the ids of messages by their last digits, and by the names of timers.

use outbox_core::{broker::SearchResult, error::StoreError};
use uuid::Uuid;

use crate::{SeaOrm, db::dialect::sql, outbox::timer_names};

const FIND: &str = "look for the id of a message";
/// The most rows per table that a search covers.
const SEARCHED: usize = 100_000;

/// Returns the ids of the service's timers with this name, also of a cancelled one.
pub(crate) async fn of_timer(store: &SeaOrm, name: &str) -> Result<Vec<Uuid>, StoreError> {
    let tables = store.tables();
    let mut ids = Vec::new();
    for (target, _) in tables.outboxes() {
        let key = timer_names::key(store.service.name(), target, name);
        let select = sql!(
            "SELECT message_id FROM {tables.held} WHERE id = (SELECT held_id FROM {tables.timer} WHERE id = ${key})"
        );
        ids.extend(
            store
                .fetch(FIND, store.statement(select), |row| {
                    row.get::<Uuid>("message_id")
                })
                .await?,
        );
    }
    Ok(ids)
}

/// Returns the ids for which `is_wanted` holds, from the latest rows of each table that has ids. No index has the end of an id.
pub(crate) async fn matching(
    store: &SeaOrm,
    is_wanted: impl Fn(Uuid) -> bool + Sync,
) -> Result<SearchResult<Uuid>, StoreError> {
    let tables = store.tables();
    let outboxes = tables.outboxes().map(|(_, table)| (table, "seq"));
    let others = [
        (&tables.held, "id"),
        (&tables.confirmed, "id"),
        (&tables.stream_message, "seq"),
        (&tables.queue_message, "queue DESC, seq"),
        (&tables.dead_letter, "number"),
        (&tables.inbox, "processed_at"),
        (&tables.audit_message, "entry"),
    ];
    let mut result = SearchResult::default();
    for (table, order) in Vec::from_iter(outboxes.chain(others)) {
        let select = sql!("SELECT message_id FROM {table} ORDER BY {order} DESC LIMIT {SEARCHED}");
        let ids = store
            .fetch(FIND, store.statement(select), |row| {
                row.get::<Option<Uuid>>("message_id")
            })
            .await?;
        if ids.len() == SEARCHED {
            result.gaps.push(format!(
                "only {SEARCHED} rows of `{}` were searched for the end of an id",
                table.name
            ));
        }
        result
            .messages
            .extend(ids.into_iter().flatten().filter(|id| is_wanted(*id)));
    }
    Ok(result)
}
