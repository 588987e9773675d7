//! Writes the inbox rows of discarded and cancelled messages, so that a later copy counts as a duplicate.

use outbox_core::store::MessageKey;
use sea_orm::Statement;

use super::outcome::InboxOutcome;
use crate::{
    db::{
        Db,
        dialect::{Column, Fragment, Items, sql},
        tenant,
    },
    outbox::cancellation,
};

/// Returns the condition for the row of a message that has ended without an effect. A message that follows a cancellation of
/// its id takes such a row over, and so does another tenant's message.
pub(crate) fn can_yield() -> Fragment {
    sql!(
        "(discarded = {InboxOutcome::Cancelled} OR discarded = {InboxOutcome::Discarded} AND unfinished = 0)"
    )
}

/// Returns the statements that record a message as discarded. They must run in their order:
///
/// 1. If a handler has left an [unfinished](super::handler_commit) row, the first statement marks it as discarded.
/// 2. The second inserts a row under the message's id, unless that id is taken.
/// 3. If another message has taken the id, the third inserts a row under [`MessageKey::id_in_source`].
pub(crate) fn statements(store: &Db, consumer: &str, message: MessageKey) -> [Statement; 3] {
    with_outcome(store, consumer, message, InboxOutcome::Discarded)
}

/// Works like [`statements`], with this `outcome`.
pub(super) fn with_outcome(
    store: &Db,
    consumer: &str,
    message: MessageKey,
    outcome: InboxOutcome,
) -> [Statement; 3] {
    let inbox = &store.tables().inbox;
    let now = store.now();
    let dual = store.dialect().dummy_table();
    let consumer = store.service.qualify(consumer);
    let fingerprint = message.fingerprint();
    let and_own = tenant::and_fits("inbox_tenant", message.tenant());
    // The row can be that of the cancelled message which this one follows.
    let or_followed = match message.after_cancellation() {
        Some(_) if outcome == InboxOutcome::Discarded => {
            sql!(" OR discarded = {InboxOutcome::Cancelled}")
        }
        _ => Fragment::default(),
    };
    let mark_unfinished = sql!(
        "UPDATE {inbox} SET discarded = {outcome} WHERE message_id IN (${message.id()}, ${message.id_in_source()}) \
         AND consumer = ${consumer} AND fingerprint = ${fingerprint}{and_own} AND (unfinished = 1{or_followed})"
    );
    let [by_id, by_source] = [message.id(), message.id_in_source()].map(|id| {
        sql!(
            "INSERT INTO {inbox} (message_id, consumer, fingerprint, inbox_tenant, discarded, processed_at) \
             SELECT ${id}, ${consumer}, ${fingerprint}, ${message.tenant()}, {outcome}, {now}{dual} WHERE NOT EXISTS (\
               SELECT 1 FROM {inbox} WHERE message_id IN (${message.id()}, ${id}) AND consumer = ${consumer} \
               AND (message_id = ${id} OR fingerprint = ${fingerprint}{and_own})\
             )"
        )
    });
    [mark_unfinished, by_id, by_source].map(|change| store.statement(change))
}

/// Returns plain INSERTs of one row per message, with this `outcome`.
pub(crate) fn insert_all(
    store: &Db,
    consumer: &str,
    mut messages: &[MessageKey],
    outcome: InboxOutcome,
) -> Vec<Statement> {
    let mut statements = Vec::new();
    while !messages.is_empty() {
        let (chunk, later) = messages.split_at(store.dialect().insert_chunk_size(messages.len()));
        let ids = chunk.iter().map(MessageKey::id);
        let fingerprints = chunk.iter().map(MessageKey::fingerprint);
        let consumers = vec![store.service.qualify(consumer); chunk.len()];
        let mut columns = vec![
            Column::new("message_id", Items::Ids(ids.collect())),
            Column::new("fingerprint", Items::Ids(fingerprints.collect())),
            Column::new("consumer", Items::Texts(consumers)),
            Column::constant("discarded", outcome),
            Column::constant("processed_at", store.now()),
        ];
        columns.extend(tenant::column(
            store.dialect().backend(),
            "inbox_tenant",
            chunk.iter().map(MessageKey::tenant),
        ));
        statements.push(
            store
                .dialect()
                .insert(&store.tables().inbox, &columns, chunk.len()),
        );
        messages = later;
    }
    statements
}

/// Returns the statements that undo [`statements`], and an operator's cancellation.
///
/// An [unfinished](super::handler_commit) row only loses its mark as
/// discarded, and is not deleted. Such a row shows that a handler has committed a part of its work.
pub(crate) fn undo(store: &Db, consumer: &str, message: MessageKey) -> [Statement; 3] {
    let inbox = &store.tables().inbox;
    let and_own = tenant::and_fits("inbox_tenant", message.tenant());
    let own = sql!(
        "message_id IN (${message.id()}, ${message.id_in_source()}) AND consumer = ${store.service.qualify(consumer)} \
         AND fingerprint = ${message.fingerprint()}{and_own} AND discarded IN ({InboxOutcome::Discarded}, \
         {InboxOutcome::Cancelled})"
    );
    [
        store.statement(sql!(
            "UPDATE {inbox} SET discarded = {InboxOutcome::Handled} WHERE {own} AND unfinished = 1"
        )),
        store.statement(sql!("DELETE FROM {inbox} WHERE {own}")),
        cancellation::unmark(store, consumer, &[message.id()], message.tenant()),
    ]
}
