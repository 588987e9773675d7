//! Reads and writes the last version of each entity that a consumer has applied, inside the handler's transaction.

use outbox_core::{
    error::{StoreError, StoreErrorKind},
    store::{KindVersion, VersionRow, VersionTarget},
};

use uuid::Uuid;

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

/// Reads the rows with these names, and locks them until the transaction ends.
pub(super) async fn read(
    store: &SeaOrm,
    writer: Writer<'_>,
    consumer: &str,
    [first, second]: [&str; 2],
) -> Result<Vec<VersionRow>, StoreError> {
    let statement = store.statement(sql!(
        "SELECT entity, version, entity_kind, kind_version, entity_tenant FROM {store.tables().version} \
         WHERE consumer = ${store.service.qualify(consumer)} AND entity IN (${first}, ${second}){store.dialect().for_update()}"
    ));
    let found = writer.transaction(store, READ).await?.rows(statement).await;
    let rows = found.and_then(|rows| {
        read_all(&rows, |row| {
            let kind: Option<String> = row.get("entity_kind")?;
            let kind_version: Option<u64> = row.get("kind_version")?;
            Ok(VersionRow {
                name: row.get("entity")?,
                version: row.get("version")?,
                tenant: row.get("entity_tenant")?,
                of_kind: kind
                    .zip(kind_version)
                    .map(|(kind, version)| KindVersion { kind, version }),
            })
        })
    });
    rows.map_err(|error| failed(READ, &error))
}

/// Stores the version that the transaction has applied.
pub(super) async fn write(
    store: &SeaOrm,
    writer: Writer<'_>,
    consumer: &str,
    target: &VersionTarget,
    applied: &KindVersion,
    tenant: Option<Uuid>,
) -> Result<(), StoreError> {
    let table = &store.tables().version;
    let consumer = store.service.qualify(consumer);
    let KindVersion { kind, version } = applied;
    let write = match target {
        // The read could not lock a missing row. If another transaction has inserted the row since, this INSERT fails,
        // and the message is retried as after any conflict.
        VersionTarget::New(name) => sql!(
            "INSERT INTO {table} (version, kind_version, entity_kind, consumer, entity, entity_tenant) \
             VALUES (${version}, ${version}, ${kind}, ${consumer}, ${name}, ${tenant})"
        ),
        VersionTarget::Existing(name) => sql!(
            "UPDATE {table} SET version = ${version}, kind_version = ${version}, entity_kind = ${kind}, \
             entity_tenant = COALESCE(entity_tenant, ${tenant}) WHERE consumer = ${consumer} AND entity = ${name}"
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
