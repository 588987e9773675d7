//! Writes the inbox rows of messages that an operator has discarded, so that a later copy counts as a duplicate.

use outbox_core::store::MessageKey;
use sea_orm::Statement;

use crate::db::Db;

/// Returns the statements that record a message as discarded. They must run in their order:
///
/// 1. If a handler has left an [unfinished](super::handler_commit) row, the first statement marks it as discarded.
/// 2. The second inserts a row under the message's id, unless that id is taken.
/// 3. If another message has taken the id, the third inserts a row under [`MessageKey::id_in_source`].
pub(crate) fn statements(store: &Db, consumer: &str, message: MessageKey) -> [Statement; 3] {
    let inbox = &store.tables().inbox;
    let now = store.now();
    let dual = store.dialect().dummy_table();
    let sql = format!(
        "INSERT INTO {inbox} (message_id, consumer, fingerprint, discarded, processed_at) SELECT ?, ?, ?, 1, {now}{dual} \
         WHERE NOT EXISTS (SELECT 1 FROM {inbox} \
         WHERE message_id IN (?, ?) AND consumer = ? AND (message_id = ? OR fingerprint = ?))"
    );
    let consumer = store.service.qualify(consumer);
    let fingerprint = message.fingerprint();
    let mark_unfinished = store.sql(
        &format!(
            "UPDATE {inbox} SET discarded = 1 \
             WHERE message_id IN (?, ?) AND consumer = ? AND fingerprint = ? AND unfinished = 1"
        ),
        vec![
            message.id().into(),
            message.id_in_source().into(),
            consumer.as_str().into(),
            fingerprint.into(),
        ],
    );
    let [by_id, by_source] = [message.id(), message.id_in_source()].map(|id| {
        let row = [id.into(), consumer.as_str().into(), fingerprint.into()];
        let ids = [message.id().into(), id.into()];
        let known = [consumer.as_str().into(), id.into(), fingerprint.into()];
        store.sql(&sql, row.into_iter().chain(ids).chain(known).collect())
    });
    [mark_unfinished, by_id, by_source]
}

/// Returns the statements that undo [`statements`]. An [unfinished](super::handler_commit) row only loses its mark as
/// discarded, and is not deleted. Such a row shows that a handler has committed a part of its work.
pub(crate) fn undo(store: &Db, consumer: &str, message: MessageKey) -> [Statement; 2] {
    let inbox = &store.tables().inbox;
    let own = "message_id IN (?, ?) AND consumer = ? AND fingerprint = ? AND discarded = 1";
    [
        format!("UPDATE {inbox} SET discarded = 0 WHERE {own} AND unfinished = 1"),
        format!("DELETE FROM {inbox} WHERE {own}"),
    ]
    .map(|sql| {
        let values = vec![
            message.id().into(),
            message.id_in_source().into(),
            store.service.qualify(consumer).into(),
            message.fingerprint().into(),
        ];
        store.sql(&sql, values)
    })
}
