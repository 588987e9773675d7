//! Finds out whether a message has a dead letter that was announced. The asker of such a request has been told of its
//! failure.

use outbox_core::{error::StoreError, store::MessageKey, wire::ANNOUNCEMENT};
use sea_orm::ConnectionTrait;

use crate::{AnyTransaction, SeaOrm, db::error::failed};

const LOOK_UP: &str = "look for the dead letter of a request";

pub(super) async fn exists(
    store: &SeaOrm,
    tx: Option<&AnyTransaction>,
    consumer: &str,
    message: MessageKey,
) -> Result<bool, StoreError> {
    // The table is usually empty. With a plain `=`, PostgreSQL then keeps a plan that reads all letters of the consumer.
    let sql = format!(
        "SELECT number FROM {} WHERE consumer = ? AND fingerprint BETWEEN ? AND ? \
         AND headers LIKE '%{ANNOUNCEMENT}: %' ORDER BY fingerprint",
        store.tables().dead_letter
    );
    let consumer = store.service.qualify(consumer);
    let fingerprint = message.fingerprint();
    let values = vec![consumer.into(), fingerprint.into(), fingerprint.into()];
    let query = store.sql(&sql, values);
    // On MySQL, a query in the transaction would fix its snapshot before the handler has taken its locks. With
    // `share_connections`, a second connection may never become free.
    let would_fix_snapshot = store.dialect().reads_old_snapshot() && !store.connections.shared();
    let rows = match tx.filter(|_| !would_fix_snapshot) {
        Some(tx) => {
            let rows = tx.query_all_raw(query).await;
            rows.map_err(|error| failed(LOOK_UP, &error))?
        }
        None => store.query(LOOK_UP, query).await?,
    };
    Ok(!rows.is_empty())
}
