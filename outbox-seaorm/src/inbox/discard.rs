//! Writes the inbox rows of discarded and cancelled messages, so that a later copy counts as a duplicate.

use outbox_core::store::MessageKey;
use sea_orm::Statement;

use crate::db::{Db, dialect::sql};

/// The value of the column `discarded` for a message that an operator has discarded.
pub(crate) const DISCARDED: i32 = 1;
/// The value of the column `discarded` for a cancelled message.
pub(crate) const CANCELLED: i32 = 3;

/// Returns the statements that record a message as discarded. They must run in their order:
///
/// 1. If a handler has left an [unfinished](super::handler_commit) row, the first statement marks it as discarded.
/// 2. The second inserts a row under the message's id, unless that id is taken.
/// 3. If another message has taken the id, the third inserts a row under [`MessageKey::id_in_source`].
pub(crate) fn statements(store: &Db, consumer: &str, message: MessageKey) -> [Statement; 3] {
    with_reason(store, consumer, message, DISCARDED)
}

/// Works like [`statements`], with `reason` as the value of the column `discarded`.
pub(super) fn with_reason(
    store: &Db,
    consumer: &str,
    message: MessageKey,
    reason: i32,
) -> [Statement; 3] {
    let inbox = &store.tables().inbox;
    let now = store.now();
    let dual = store.dialect().dummy_table();
    let consumer = store.service.qualify(consumer);
    let fingerprint = message.fingerprint();
    let mark_unfinished = sql!(
        "UPDATE {inbox} SET discarded = {reason} WHERE message_id IN (${message.id()}, ${message.id_in_source()}) \
         AND consumer = ${consumer} AND fingerprint = ${fingerprint} AND unfinished = 1"
    );
    let [by_id, by_source] = [message.id(), message.id_in_source()].map(|id| {
        sql!(
            "INSERT INTO {inbox} (message_id, consumer, fingerprint, discarded, processed_at) \
             SELECT ${id}, ${consumer}, ${fingerprint}, {reason}, {now}{dual} WHERE NOT EXISTS (\
               SELECT 1 FROM {inbox} WHERE message_id IN (${message.id()}, ${id}) AND consumer = ${consumer} \
               AND (message_id = ${id} OR fingerprint = ${fingerprint})\
             )"
        )
    });
    [mark_unfinished, by_id, by_source].map(|change| store.statement(change))
}

/// Returns the statements that undo [`statements`]. An [unfinished](super::handler_commit) row only loses its mark as
/// discarded, and is not deleted. Such a row shows that a handler has committed a part of its work.
pub(crate) fn undo(store: &Db, consumer: &str, message: MessageKey) -> [Statement; 2] {
    let inbox = &store.tables().inbox;
    let own = sql!(
        "message_id IN (${message.id()}, ${message.id_in_source()}) AND consumer = ${store.service.qualify(consumer)} \
         AND fingerprint = ${message.fingerprint()} AND discarded = 1"
    );
    [
        sql!("UPDATE {inbox} SET discarded = 0 WHERE {own} AND unfinished = 1"),
        sql!("DELETE FROM {inbox} WHERE {own}"),
    ]
    .map(|change| store.statement(change))
}
