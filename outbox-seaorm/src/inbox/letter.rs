//! Looks for the dead letter of a message, before a copy of that message reaches a handler.

use outbox_core::{broker::DeadReason, error::StoreError, wire::ANNOUNCEMENT};
use uuid::Uuid;

use crate::{
    SeaOrm,
    db::{
        dialect::{Query, sql},
        error::failed,
        rows::read_all,
    },
};

const LOOK_UP: &str = "look for the dead letter of a message";

pub(crate) struct EarlierLetter {
    /// This is `None` for a reason of a newer release.
    #[cfg_attr(
        not(feature = "sagas"),
        expect(dead_code, reason = "only sagas ask for it")
    )]
    pub(crate) reason: Option<DeadReason>,
    /// Whether the letter was announced. The asker of such a request knows of its failure.
    pub(super) is_announced: bool,
}

/// Finds the letter in any state, also a discarded one. `tx` is the handler's transaction, if it has begun.
pub(crate) async fn find(
    store: &SeaOrm,
    tx: Option<&dyn Query>,
    consumer: &str,
    fingerprint: Uuid,
) -> Result<Option<EarlierLetter>, StoreError> {
    let consumer = store.service.qualify(consumer);
    // The table is usually empty. With a plain `=`, PostgreSQL then keeps a plan that reads all letters of the consumer.
    let query = store.statement(sql!(
        "SELECT reason, headers FROM {store.tables().dead_letter} \
         WHERE consumer = ${consumer} AND fingerprint BETWEEN ${fingerprint} AND ${fingerprint} ORDER BY fingerprint"
    ));
    // On MySQL, a query in the transaction would fix its snapshot before the handler has taken its locks. With
    // `share_connections`, a second connection may never become free.
    let would_fix_snapshot = store.dialect().reads_old_snapshot() && !store.connections.shared();
    let rows = match tx.filter(|_| !would_fix_snapshot) {
        Some(tx) => tx
            .rows(query)
            .await
            .map_err(|error| failed(LOOK_UP, &error))?,
        None => store.query(LOOK_UP, query).await?,
    };
    let letters = read_all(&rows, |row| {
        Ok(EarlierLetter {
            reason: DeadReason::from_name(&row.get::<String>("reason")?),
            is_announced: row
                .get::<String>("headers")?
                .contains(&format!("{ANNOUNCEMENT}: ")),
        })
    });
    Ok(letters.map_err(|error| failed(LOOK_UP, &error))?.pop())
}
