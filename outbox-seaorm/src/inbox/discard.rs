//! Inbox rows of discarded messages. A copy of such a message is a duplicate.

use outbox_core::store::MessageKey;
use sea_orm::Statement;

use crate::db::Db;

/// Inserts the row under the message's id. If another source has used that id, inserts it under the id in its source.
/// A row that a handler has left unfinished is marked as discarded instead.
pub(crate) fn statements(store: &Db, consumer: &str, message: MessageKey) -> [Statement; 3] {
    let (inbox, now, dual) = (
        &store.tables().inbox,
        store.now(),
        store.dialect().dummy_table(),
    );
    let sql = format!(
        "INSERT INTO {inbox} (message_id, consumer, fingerprint, discarded, processed_at) SELECT ?, ?, ?, 1, {now}{dual} \
         WHERE NOT EXISTS (SELECT 1 FROM {inbox} WHERE message_id IN (?, ?) AND consumer = ? AND (message_id = ? OR fingerprint = ?))"
    );
    let (consumer, fingerprint) = (store.service.qualify(consumer), message.fingerprint());
    let finish = store.sql(
        &format!(
            "UPDATE {inbox} SET discarded = 1 WHERE message_id IN (?, ?) AND consumer = ? AND fingerprint = ? AND unfinished = 1"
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
    [finish, by_id, by_source]
}

/// Undoes [`statements`]. A row that a handler has left unfinished stays, because a part of the handler's work is saved.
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
