//! Reads and writes `outbox_consumer`, which has the subjects of each consumer, and the inbox of each subject.

use std::{collections::BTreeSet, sync::Arc};

use outbox_core::{
    error::StoreError,
    store::{SubjectRecord, Subscribed},
};
use sea_orm::{DbErr, Statement};

use crate::{
    SeaOrm,
    db::{Db, dialect::sql, rows::SqlRow, system_transaction::SystemTransaction},
};

const READ: &str = "read the subjects of the consumers";

fn select(store: &Db) -> Statement {
    let is_own = store.service.owns("service");
    store.statement(sql!(
        "SELECT name, subjects FROM {store.tables().consumer} WHERE {is_own} ORDER BY name"
    ))
}

fn entries(row: SqlRow<'_>) -> Result<Vec<Subscribed>, DbErr> {
    let name: String = row.get("name")?;
    let mut entries: Vec<Subscribed> = serde_json::from_str(&row.get::<String>("subjects")?)
        .map_err(|error| DbErr::Type(error.to_string()))?;
    for entry in &mut entries {
        entry.consumer.clone_from(&name);
    }
    Ok(entries)
}

pub(crate) async fn read(store: &SeaOrm) -> Result<SubjectRecord, StoreError> {
    let recorded = SubjectRecord(store.fetch(READ, select(store), entries).await?.concat());
    store.remember_subjects(&recorded);
    Ok(recorded)
}

/// Reads the entries of one consumer.
pub(crate) async fn read_one(store: &SeaOrm, consumer: &str) -> Result<SubjectRecord, StoreError> {
    let is_own = store.service.owns("service");
    let select = sql!(
        "SELECT name, subjects FROM {store.tables().consumer} WHERE {is_own} AND name = ${consumer}"
    );
    Ok(SubjectRecord(
        store
            .fetch(READ, store.statement(select), entries)
            .await?
            .concat(),
    ))
}

impl SeaOrm {
    fn remember_subjects(&self, recorded: &SubjectRecord) {
        let service = self.service.name().unwrap_or_default().to_owned();
        self.inner
            .last_subjects
            .write()
            .insert(service, Arc::new(recorded.clone()));
    }

    /// Returns the record as this process has last read it. A runtime reads it at its start, and every few seconds while the
    /// service has dead letters.
    pub(crate) fn last_subjects(&self) -> Arc<SubjectRecord> {
        let all = self.inner.last_subjects.read();
        all.get(self.service.name().unwrap_or_default())
            .cloned()
            .unwrap_or_default()
    }
}

/// Reads the record in a transaction that has locked the stream. Each writer of the record holds that lock.
pub(crate) async fn read_in(tx: &SystemTransaction<'_>) -> Result<SubjectRecord, StoreError> {
    Ok(SubjectRecord(
        tx.fetch(select(tx.db), entries).await?.concat(),
    ))
}

/// Writes the rows of the consumers whose entries differ between `old` and `new`.
pub(crate) async fn write(
    tx: &SystemTransaction<'_>,
    old: &SubjectRecord,
    new: &SubjectRecord,
) -> Result<(), StoreError> {
    let store = tx.db;
    let table = &store.tables().consumer;
    let service = store.service.name().unwrap_or_default();
    let names = BTreeSet::from_iter(old.0.iter().chain(&new.0).map(|entry| &entry.consumer));
    for name in names
        .into_iter()
        .filter(|name| !old.of(name).eq(new.of(name)))
    {
        tx.execute(store.statement(sql!(
            "DELETE FROM {table} WHERE service = ${service} AND name = ${name}"
        )))
        .await?;
        let own = Vec::from_iter(new.of(name));
        if !own.is_empty() {
            let json = serde_json::to_string(&own).unwrap_or_default();
            let insert = sql!(
                "INSERT INTO {table} (service, name, subjects) VALUES (${service}, ${name}, ${json})"
            );
            tx.execute(store.statement(insert)).await?;
        }
    }
    Ok(())
}
