//! Maintains the table `outbox_timer`, which leads from the name of a scheduled event to its row in the held table.
//!
//! A unique index on the names in the held table would not do. On MySQL, in REPEATABLE READ, a locking search in such
//! an index also locks the gaps between its entries. The relay and timers with other names could not insert into those
//! gaps until the transaction ends. An upsert of a primary key locks only its row.

use std::collections::{HashMap, HashSet};

use outbox_core::error::StoreError;
use sea_orm::Statement;
use uuid::Uuid;

use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, padded, sql},
        system_transaction::SystemTransaction,
    },
};

/// Returns the primary key of a timer's name. The hashed text is unambiguous, because neither a service nor a target
/// contains a blank.
pub(crate) fn key(service: Option<&str>, target: &str, name: &str) -> Uuid {
    let text = format!("{} {target} {name}", service.unwrap_or_default());
    Uuid::new_v5(&Uuid::NAMESPACE_OID, text.as_bytes())
}

/// Returns the statement that deletes a timer's name, if the name still leads to the row `held_id`.
pub(crate) fn delete(store: &SeaOrm, key: Uuid, held_id: i64) -> Statement {
    let table = &store.tables().timer;
    let sql = sql!("DELETE FROM {table} WHERE id = ${key} AND held_id = ${held_id}");
    store.statement(sql)
}

/// Deletes the names of held rows that the relay has locked, without waiting. `keys` maps each row's id to its name's key.
///
/// Returns the rows whose names another transaction has locked. That transaction is cancelling or replacing the event, so
/// these rows must stay in the held table.
pub(super) async fn release(
    tx: &SystemTransaction<'_>,
    keys: &HashMap<i64, Uuid>,
) -> Result<HashSet<i64>, StoreError> {
    let dialect = tx.db.dialect();
    let table = &tx.db.tables().timer;
    // The first query takes no lock, and finds the names that still lead to their rows. The second query locks those
    // names, and skips the ones that another transaction has locked. The difference is the result.
    let named = find(tx, keys, keys.keys(), "").await?;
    let locked = find(tx, keys, named.iter(), dialect.skip_locked()).await?;
    if let Some(list) = key_parameters(keys, locked.iter()) {
        let sql = dialect.delete_by_ids(table, &list, &sql!("held_id > 0"));
        tx.execute(tx.db.statement(sql)).await?;
    }
    Ok(&named - &locked)
}

/// Returns the ids among `rows` whose names still lead to them. `lock` is the query's locking clause, and can be empty.
async fn find(
    tx: &SystemTransaction<'_>,
    keys: &HashMap<i64, Uuid>,
    rows: impl Iterator<Item = &i64>,
    lock: &'static str,
) -> Result<HashSet<i64>, StoreError> {
    let Some(list) = key_parameters(keys, rows) else {
        return Ok(HashSet::new());
    };
    let sql = sql!(
        "SELECT id, held_id FROM {tx.db.tables().timer}{tx.db.dialect().by_primary_key()} WHERE id IN ({list}){lock}"
    );
    let found = tx.fetch(tx.db.statement(sql), |row| {
        let held_id: i64 = row.get("held_id")?;
        let key: Uuid = row.get("id")?;
        Ok((keys.get(&held_id) == Some(&key)).then_some(held_id))
    });
    Ok(found.await?.into_iter().flatten().collect())
}

/// Returns the keys of the names of `rows`, as the parameters of an `IN` list. `None` if the list would be empty.
fn key_parameters<'a>(
    keys: &HashMap<i64, Uuid>,
    rows: impl Iterator<Item = &'a i64>,
) -> Option<Fragment> {
    let keys: Vec<Uuid> = rows.filter_map(|row| keys.get(row).copied()).collect();
    (!keys.is_empty()).then(|| Fragment::list(padded(&keys)))
}
