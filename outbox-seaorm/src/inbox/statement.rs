//! Builds the INSERT with which a handler records its messages in its own transaction.

use std::collections::BTreeSet;

use outbox_core::{
    SqlStatement,
    error::StoreError,
    store::{InboxWriter, MessageKey},
};

use super::{
    discard::can_yield,
    handler_commit::finished_on,
    record::{RECORD, by_id, retention_extension},
};
use crate::{
    SeaOrm,
    db::{
        dialect::{Column, Items, exported, insert_values, sql},
        error::failed,
        tenant,
    },
};

pub(super) async fn build(
    store: &SeaOrm,
    writer: &InboxWriter,
    messages: &[MessageKey],
) -> Result<SqlStatement, StoreError> {
    let consumer = writer.consumer();
    let existing = match store.existing_rows_query(consumer, messages.iter().map(MessageKey::id)) {
        Some(query) => store.query(RECORD, query).await?,
        None => Vec::new(),
    };
    let existing = by_id(&existing).map_err(|error| failed(RECORD, &error))?;
    // As in `record`, a message has its `id_in_source` if another source has used its own id.
    let mut ids_of_others = BTreeSet::new();
    let mut rows = Vec::new();
    for message in messages {
        let row = existing.get(&message.id());
        if row.is_some_and(|row| row.yields_to(message)) {
            // The mark still stops the copies of the cancelled message.
            let delete = sql!(
                "DELETE FROM {store.tables().inbox} WHERE message_id = ${message.id()} \
                 AND consumer = ${store.service.qualify(consumer)} AND {can_yield()}"
            );
            store.execute(RECORD, store.statement(delete)).await?;
        }
        let is_taken = row.is_some_and(|row| row.compare(message).is_none());
        if is_taken {
            ids_of_others.insert(message.id());
        }
        let id = if is_taken {
            message.id_in_source()
        } else {
            message.id()
        };
        rows.push((id, message.fingerprint()));
    }
    if let Some(update) = retention_extension(store, consumer, &ids_of_others) {
        store.execute(RECORD, update).await?;
    }
    // The rows go in ascending order. Two transactions with several common ids then wait for each other without a deadlock.
    rows.sort_unstable();
    let (ids, fingerprints) = rows.into_iter().unzip();
    let consumers = vec![store.service.qualify(consumer); messages.len()];
    let mut columns = vec![
        Column::new("message_id", Items::Ids(ids)),
        Column::new("fingerprint", Items::Ids(fingerprints)),
        Column::new("consumer", Items::Texts(consumers)),
        finished_on(store, writer.server()),
        Column::constant("processed_at", store.now()),
    ];
    let backend = store.dialect().backend();
    // The messages of a batch have one tenant, so their order does not matter.
    columns.extend(tenant::column(
        backend,
        "inbox_tenant",
        messages.iter().map(MessageKey::tenant),
    ));
    let columns = Vec::from_iter(
        columns
            .into_iter()
            .map(|column| exported::column(backend, column)),
    );
    let insert = insert_values(&store.tables().inbox, &columns, messages.len());
    Ok(exported::statement(store.statement(insert)))
}
