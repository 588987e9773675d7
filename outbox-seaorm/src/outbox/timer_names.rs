//! The table `outbox_timer`, which leads from the name of a scheduled event to its row in the held table.
//!
//! A unique index on the held table cannot do this. On MySQL, in REPEATABLE READ, a search in such an index locks gaps. The
//! gaps would stop the relay and other names until the transaction ends. An upsert of a primary key locks only its row.

use std::collections::{HashMap, HashSet};

use outbox_core::error::StoreError;
use sea_orm::{Statement, Value};
use uuid::Uuid;

use crate::{
    SeaOrm,
    db::{
        dialect::{binds, padded},
        system_transaction::SystemTransaction,
    },
};

/// The primary key of a name. Neither a service nor a target contains a blank.
pub(crate) fn key(service: Option<&str>, target: &str, name: &str) -> Uuid {
    let text = format!("{} {target} {name}", service.unwrap_or_default());
    Uuid::new_v5(&Uuid::NAMESPACE_OID, text.as_bytes())
}

/// Deletes a name if it still leads to this row.
pub(crate) fn delete(store: &SeaOrm, key: Uuid, held_id: i64) -> Statement {
    let table = &store.tables().timer;
    let sql = format!("DELETE FROM {table} WHERE id = ? AND held_id = ?");
    store.sql(&sql, vec![key.into(), held_id.into()])
}

/// Deletes the names of held rows that the relay has locked, without waiting. Returns the rows whose names another
/// transaction has locked. These rows must stay.
pub(super) async fn release(
    tx: &SystemTransaction<'_>,
    keys: &HashMap<i64, Uuid>,
) -> Result<HashSet<i64>, StoreError> {
    let (dialect, table) = (tx.db.dialect(), &tx.db.tables().timer);
    // The name of a row can lead to a later event by now.
    let named = find(tx, keys, keys.keys(), "").await?;
    let locked = find(tx, keys, named.iter(), dialect.skip_locked()).await?;
    let (list, values) = list(keys, locked.iter());
    if !values.is_empty() {
        let sql = dialect.delete_by_ids(table, &list, "held_id > 0");
        tx.execute(tx.db.sql(&sql, values)).await?;
    }
    Ok(&named - &locked)
}

/// Those of `rows` that their names lead to.
async fn find(
    tx: &SystemTransaction<'_>,
    keys: &HashMap<i64, Uuid>,
    rows: impl Iterator<Item = &i64>,
    lock: &str,
) -> Result<HashSet<i64>, StoreError> {
    let (list, values) = list(keys, rows);
    if values.is_empty() {
        return Ok(HashSet::new());
    }
    let sql = format!(
        "SELECT id, held_id FROM {}{} WHERE id IN ({list}){lock}",
        tx.db.tables().timer,
        tx.db.dialect().by_primary_key()
    );
    let found = tx.fetch(tx.db.sql(&sql, values), |row| {
        Ok((row.get::<i64>("held_id")?, row.get::<Uuid>("id")?))
    });
    let found = found.await?.into_iter();
    let own = found.filter(|(row, key)| keys.get(row) == Some(key));
    Ok(own.map(|(row, _)| row).collect())
}

fn list<'a>(
    keys: &HashMap<i64, Uuid>,
    rows: impl Iterator<Item = &'a i64>,
) -> (String, Vec<Value>) {
    let keys: Vec<Uuid> = rows.filter_map(|row| keys.get(row).copied()).collect();
    let values: Vec<Value> = padded(&keys).map(|key| (*key).into()).collect();
    (binds(values.len()), values)
}
