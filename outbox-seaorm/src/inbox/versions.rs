//! Reads and writes the last version of each entity that a consumer has applied, inside the handler's transaction.

use outbox_core::error::{StoreError, StoreErrorKind};

use crate::{
    SeaOrm,
    db::{
        dialect::sql,
        error::{failed, is_duplicate, refused},
        rows::read_all,
    },
    outbox::writer::Writer,
};

const READ: &str = "read the version of an entity";
const RECORD: &str = "record the version of an entity";

/// Reads the entity's version, and locks its row until the transaction ends. Returns 0 if the entity has no row.
pub(super) async fn version(
    store: &SeaOrm,
    writer: Writer<'_>,
    consumer: &str,
    entity: &str,
) -> Result<u64, StoreError> {
    let statement = store.statement(sql!(
        "SELECT version FROM {store.tables().version} \
         WHERE consumer = ${store.service.qualify(consumer)} AND entity = ${entity}{store.dialect().for_update()}"
    ));
    let found = writer.transaction(store, READ).await?.rows(statement).await;
    let mut versions = found
        .and_then(|rows| read_all(&rows, |row| row.get("version")))
        .map_err(|error| failed(READ, &error))?;
    Ok(versions.pop().unwrap_or(0))
}

/// Stores the entity's new `version`. `applied` is the version that this transaction has read before, or 0 if the
/// entity had no row.
pub(super) async fn set_version(
    store: &SeaOrm,
    writer: Writer<'_>,
    consumer: &str,
    entity: &str,
    applied: u64,
    version: u64,
) -> Result<(), StoreError> {
    let table = &store.tables().version;
    let consumer = store.service.qualify(consumer);
    // The read could not lock a missing row. If another transaction has inserted the row since, this INSERT fails, and the
    // message is retried as after any conflict.
    let write = match applied {
        0 => sql!(
            "INSERT INTO {table} (version, consumer, entity) VALUES (${version}, ${consumer}, ${entity})"
        ),
        _ => sql!(
            "UPDATE {table} SET version = ${version} WHERE consumer = ${consumer} AND entity = ${entity}"
        ),
    };
    let tx = writer.transaction(store, RECORD).await?;
    match tx.run(store.statement(write)).await {
        Ok(_) => Ok(()),
        Err(error) if is_duplicate(&error) => Err(refused(
            StoreErrorKind::Busy,
            RECORD,
            "another transaction was first",
        )),
        Err(error) => Err(failed(RECORD, &error)),
    }
}
