//! Looks for the dead letter of a message, before a copy of that message reaches a handler.

use outbox_core::{error::StoreError, store::MessageKey, wire::ANNOUNCEMENT};

use super::read_beside::read_beside;
use crate::{
    SeaOrm,
    db::{
        dialect::{Query, sql},
        header_facts::HeaderFact,
        index_scan::unindexed,
        tenant,
    },
};

const LOOK_UP: &str = "look for the dead letter of a message";

/// Returns whether the message has a letter that was announced, also a discarded one. The asker of such a request knows of
/// its failure.
pub(super) async fn is_announced(
    store: &SeaOrm,
    tx: Option<&dyn Query>,
    consumer: &str,
    message: MessageKey,
) -> Result<bool, StoreError> {
    // Only one handler of a service answers a request, so a letter in another consumer is from before a move.
    let of_service = store.service.owns("service");
    let is_answered = HeaderFact::IsAnswered.condition();
    let is_own = unindexed(&sql!(
        "{of_service} AND fingerprint IN (${message.fingerprint()}, ${message.of_own_tenant().fingerprint()})"
    ));
    // The table is usually empty. With a plain `=`, PostgreSQL then keeps a plan that reads all letters.
    let id = message.published_id();
    let select = sql!(
        "SELECT headers FROM {store.tables().dead_letter} WHERE message_id BETWEEN ${id} AND ${id} AND {is_own} \
         AND (consumer = ${store.service.qualify(consumer)} OR {is_answered}) ORDER BY message_id"
    );
    let headers = read_beside(store, tx, LOOK_UP, select, |row| {
        row.get::<String>("headers")
    })
    .await?;
    let mark = format!("{ANNOUNCEMENT}: ");
    Ok(headers
        .iter()
        .any(|headers| headers.contains(&mark) && !tenant::differs_in(headers, message.tenant())))
}
