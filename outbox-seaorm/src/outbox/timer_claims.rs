//! Lets the relay claim due scheduled events, in a race with transactions that cancel or replace them.
//!
//! The relay skips each row and each name that such a transaction has locked, so it never waits for the application.

use std::collections::{HashMap, HashSet};

use outbox_core::error::StoreError;
use uuid::Uuid;

use super::timer_names;
use crate::db::{
    dialect::{Fragment, padded, sql},
    id_pages::MAX_IDS,
    system_transaction::SystemTransaction,
};

/// A scheduled row that is due, and that the relay has locked.
struct DueRow {
    id: i64,
    /// The key in `outbox_timer`, if the event has a name.
    name_key: Option<Uuid>,
}

/// Locks the scheduled rows among `ids` that still exist, are due and are not locked. Deletes their names from
/// `outbox_timer`, and returns the ids of the rows. A row whose name another transaction has locked is left out.
///
/// The caller moves the returned rows to the outbox in the same transaction.
pub(super) async fn claim(
    tx: &SystemTransaction<'_>,
    target: &str,
    ids: &[i64],
) -> Result<HashSet<i64>, StoreError> {
    let store = tx.db;
    let dialect = store.dialect();
    let mut claimed = HashSet::new();
    for chunk in ids.chunks(MAX_IDS) {
        let sql = sql!(
            "SELECT id, service, timer_name, CASE WHEN due_at <= {store.now()} THEN 1 ELSE 0 END AS due \
             FROM {store.tables().held}{dialect.by_primary_key()} \
             WHERE id IN ({Fragment::list(padded(chunk))}){dialect.skip_locked()}"
        );
        let found = tx.fetch(store.statement(sql), |row| {
            let service: Option<String> = row.get("service")?;
            let name: Option<String> = row.get("timer_name")?;
            let name_key = name.map(|name| timer_names::key(service.as_deref(), target, &name));
            let is_due: bool = row.get("due")?;
            let id = row.get("id")?;
            Ok(is_due.then_some(DueRow { id, name_key }))
        });
        let due: Vec<DueRow> = found.await?.into_iter().flatten().collect();
        let keys: HashMap<_, _> = due
            .iter()
            .filter_map(|row| Some((row.id, row.name_key?)))
            .collect();
        let contested = timer_names::release(tx, &keys).await?;
        claimed.extend(
            due.iter()
                .map(|row| row.id)
                .filter(|id| !contested.contains(id)),
        );
    }
    Ok(claimed)
}
