//! Lets the calls of one transaction change timers one after the other.
//!
//! A change takes several statements. The locks of the database keep other transactions out, but not a second call in the same
//! transaction. SeaORM locks the connection only for one statement.

use std::{
    collections::BTreeMap,
    ptr,
    sync::{Arc, Weak},
};

use sea_orm::DatabaseTransaction;
use tokio::sync::{Mutex, OwnedMutexGuard};

/// By the address of the transaction, which cannot move while a call borrows it. Several stores can use one transaction.
static TURNS: parking_lot::Mutex<BTreeMap<usize, Weak<Mutex<()>>>> =
    parking_lot::Mutex::new(BTreeMap::new());

/// Waits for the earlier calls of `tx`. Later calls wait until the result is dropped.
pub(super) async fn wait(tx: &DatabaseTransaction) -> OwnedMutexGuard<()> {
    lock_of(tx).lock_owned().await
}

fn lock_of(tx: &DatabaseTransaction) -> Arc<Mutex<()>> {
    let address = ptr::from_ref(tx).addr();
    let mut turns = TURNS.lock();
    turns.retain(|_, lock| lock.strong_count() > 0);
    let lock = turns.get(&address).and_then(Weak::upgrade);
    let lock = lock.unwrap_or_default();
    turns.insert(address, Arc::downgrade(&lock));
    lock
}
