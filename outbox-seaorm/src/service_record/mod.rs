//! Reads and writes `outbox_service`. A service has one row with its record, and one for each probe of a process.

pub(crate) mod subscriptions;

use std::time::Duration;

use outbox_core::{
    error::StoreError,
    store::{Installation, ServiceRecord, ServiceRecords},
};
use sea_orm::{DbErr, Statement};
use uuid::Uuid;

use crate::{
    Clock, SeaOrm,
    db::{
        Db, clock::duration_micros, dialect::sql, rows::SqlRow,
        system_transaction::SystemTransaction,
    },
};

const READ: &str = "read the records of the services";
const PROBE: &str = "check for a copy of the database";
const RECORD: &str = "record";
/// A probe of this age belongs to a process that has died during its question.
const PROBE_EXPIRY: Duration = Duration::from_hours(1);

fn select(store: &Db) -> Statement {
    store.statement(sql!(
        "SELECT service, content FROM {store.tables().service} WHERE name = '{RECORD}'"
    ))
}

fn entry(row: SqlRow<'_>) -> Result<(String, ServiceRecord), DbErr> {
    let record = serde_json::from_str(&row.get::<String>("content")?);
    Ok((
        row.get("service")?,
        record.map_err(|error| DbErr::Type(error.to_string()))?,
    ))
}

fn own<'a>(store: &Db, records: &'a mut ServiceRecords) -> &'a mut ServiceRecord {
    records
        .entry(store.service.name().unwrap_or_default().to_owned())
        .or_default()
}

pub(crate) async fn read(store: &SeaOrm) -> Result<ServiceRecords, StoreError> {
    let mut records = ServiceRecords::from_iter(store.fetch(READ, select(store), entry).await?);
    own(store, &mut records).subjects = subscriptions::read(store).await?;
    Ok(records)
}

/// Reads the records in a transaction that has locked the stream. Each writer of a record holds that lock.
pub(crate) async fn read_in(tx: &SystemTransaction<'_>) -> Result<ServiceRecords, StoreError> {
    let mut records = ServiceRecords::from_iter(tx.fetch(select(tx.db), entry).await?);
    own(tx.db, &mut records).subjects = subscriptions::read_in(tx).await?;
    Ok(records)
}

/// Returns the record of the store's service.
pub(crate) fn of(store: &Db, mut records: ServiceRecords) -> ServiceRecord {
    std::mem::take(own(store, &mut records))
}

/// Replaces the record `old` of the store's service.
pub(crate) async fn write(
    tx: &SystemTransaction<'_>,
    old: &ServiceRecord,
    new: &ServiceRecord,
) -> Result<(), StoreError> {
    subscriptions::write(tx, &old.subjects, &new.subjects).await?;
    write_facts(tx, tx.db.service.name().unwrap_or_default(), new).await
}

/// Writes a record without its subjects.
pub(crate) async fn write_facts(
    tx: &SystemTransaction<'_>,
    service: &str,
    record: &ServiceRecord,
) -> Result<(), StoreError> {
    let store = tx.db;
    let table = &store.tables().service;
    let json = |record| serde_json::to_string(record).unwrap_or_default();
    let delete = sql!("DELETE FROM {table} WHERE service = ${service} AND name = '{RECORD}'");
    tx.execute(store.statement(delete)).await?;
    let content = json(record);
    if content != json(&ServiceRecord::default()) {
        tx.execute(insert(store, service, RECORD, &content)).await?;
    }
    Ok(())
}

fn insert(store: &Db, service: &str, name: &str, content: &str) -> Statement {
    store.statement(sql!(
        "INSERT INTO {store.tables().service} (service, name, content, written_at) \
         VALUES (${service}, ${name}, ${content}, {store.dialect().now(&Clock::Database)})"
    ))
}

pub(crate) async fn add_probe(store: &Db, value: Uuid) -> Result<(), StoreError> {
    let insert = insert(
        store,
        store.service.name().unwrap_or_default(),
        &value.to_string(),
        "",
    );
    store
        .insert_new(PROBE, insert, "service, name")
        .await
        .map(drop)
}

pub(crate) async fn has_probe(store: &Db, value: Uuid) -> Result<bool, StoreError> {
    // Another service of the database can have asked.
    let select =
        sql!("SELECT name FROM {store.tables().service} WHERE name = ${value.to_string()}");
    Ok(!store
        .query(PROBE, store.statement(select))
        .await?
        .is_empty())
}

pub(crate) async fn remove_probe(store: &Db, value: Uuid) -> Result<bool, StoreError> {
    let is_own = store.service.owns("service");
    let delete =
        sql!("DELETE FROM {store.tables().service} WHERE {is_own} AND name = ${value.to_string()}");
    Ok(store
        .execute(PROBE, store.statement(delete))
        .await?
        .rows_affected()
        > 0)
}

pub(crate) async fn prune_probes(store: &Db) -> Result<(), StoreError> {
    let is_own = store.service.owns("service");
    let expired = store.shifted(
        &store.dialect().now(&Clock::Database),
        -duration_micros(PROBE_EXPIRY),
    );
    let delete = sql!(
        "DELETE FROM {store.tables().service} WHERE {is_own} AND name <> '{RECORD}' AND written_at < {expired}"
    );
    store
        .execute(PROBE, store.statement(delete))
        .await
        .map(drop)
}

/// Records that these tables are the original for all of their services, although their database has another name.
pub(crate) async fn adopt_installation(
    tx: &SystemTransaction<'_>,
    installation: &Installation,
) -> Result<(), StoreError> {
    for (service, record) in read_in(tx).await? {
        if record.installation.is_some() {
            write_facts(
                tx,
                &service,
                &ServiceRecord {
                    installation: Some(installation.clone()),
                    ..record
                },
            )
            .await?;
        }
    }
    Ok(())
}
