//! The relay's side of the race with a transaction that cancels or replaces a scheduled event. The relay never waits for it.

use std::collections::{HashMap, HashSet};

use outbox_core::error::StoreError;
use sea_orm::Value;

use super::timer_names;
use crate::db::{
    dialect::{binds, padded},
    system_transaction::SystemTransaction,
};

/// Locks those of the scheduled rows that are still there, due and not locked, and deletes their names. The caller moves
/// the returned rows to the outbox in the same transaction.
pub(super) async fn claim(
    tx: &SystemTransaction<'_>,
    target: &str,
    ids: &[i64],
) -> Result<HashSet<i64>, StoreError> {
    let (store, dialect) = (tx.db, tx.db.dialect());
    let mut claimed = HashSet::new();
    for chunk in ids.chunks(512) {
        let values: Vec<Value> = padded(chunk).map(|id| (*id).into()).collect();
        let sql = format!(
            "SELECT id, service, timer_name, CASE WHEN due_at <= {} THEN 1 ELSE 0 END AS due FROM {}{} WHERE id IN ({}){}",
            store.now(),
            store.tables().held,
            dialect.by_primary_key(),
            binds(values.len()),
            dialect.skip_locked()
        );
        let rows = tx.fetch(store.sql(&sql, values), |row| {
            let service: Option<String> = row.get("service")?;
            let name: Option<String> = row.get("timer_name")?;
            let key = name.map(|name| timer_names::key(service.as_deref(), target, &name));
            Ok(row.get::<bool>("due")?.then_some((row.get("id")?, key)))
        });
        let rows: Vec<(i64, _)> = rows.await?.into_iter().flatten().collect();
        let named = rows.iter().filter_map(|(id, key)| Some((*id, (*key)?)));
        let keys: HashMap<_, _> = named.collect();
        let stay = timer_names::release(tx, &keys).await?;
        claimed.extend(rows.iter().map(|row| row.0).filter(|id| !stay.contains(id)));
    }
    Ok(claimed)
}
