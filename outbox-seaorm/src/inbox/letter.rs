//! Looks for the dead letter of a message, before a copy of that message reaches a handler.

use outbox_core::{error::StoreError, wire::ANNOUNCEMENT};
use uuid::Uuid;

use super::read_beside::read_beside;
use crate::{
    SeaOrm,
    db::dialect::{Query, sql},
};

const LOOK_UP: &str = "look for the dead letter of a message";

/// Returns whether the message has a letter that was announced, also a discarded one. The asker of such a request knows of
/// its failure.
pub(super) async fn is_announced(
    store: &SeaOrm,
    tx: Option<&dyn Query>,
    consumer: &str,
    fingerprint: Uuid,
) -> Result<bool, StoreError> {
    let consumer = store.service.qualify(consumer);
    // The table is usually empty. With a plain `=`, PostgreSQL then keeps a plan that reads all letters of the consumer.
    let select = sql!(
        "SELECT headers FROM {store.tables().dead_letter} \
         WHERE consumer = ${consumer} AND fingerprint BETWEEN ${fingerprint} AND ${fingerprint} ORDER BY fingerprint"
    );
    let headers = read_beside(store, tx, LOOK_UP, select, |row| {
        row.get::<String>("headers")
    })
    .await?;
    let mark = format!("{ANNOUNCEMENT}: ");
    Ok(headers.iter().any(|headers| headers.contains(&mark)))
}
