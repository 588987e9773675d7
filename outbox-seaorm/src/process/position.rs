//! Writes the positions of consumers into `outbox_loss`, and the state of a return to such a position.

use outbox_core::{
    error::StoreError,
    store::{Component, DatabaseServer, Loss},
};
use sea_orm::DbErr;
use uuid::Uuid;

use super::loss::losses;
use crate::{
    SeaOrm,
    audit::entry::AuditState,
    db::{
        dialect::{Fragment, sql},
        rows::SqlRow,
        system_transaction::SystemTransaction,
    },
};

const IDENTIFY: &str = "identify the database's server";
const WRITE: &str = "record the position of a consumer";
/// The operator's name in a pause that outbox has begun.
pub(crate) const OWN_PAUSE: &str = "outbox itself";
const PAUSE_REASON: &str = "the database lacks over an hour of this consumer's work, for example after a restore. When you \
    resume the consumer, it handles these messages again, and their mails and other outside calls repeat";

fn read_server(row: SqlRow<'_>) -> Result<DatabaseServer, DbErr> {
    Ok(DatabaseServer {
        identity: row.get("identity")?,
        started: row.get("started")?,
    })
}

pub(crate) async fn server(store: &SeaOrm) -> Result<DatabaseServer, StoreError> {
    let Some(query) = store.dialect().server_query(store.tables()) else {
        return Ok(DatabaseServer::default());
    };
    Ok(store
        .fetch_one(IDENTIFY, query, read_server)
        .await?
        .unwrap_or_default())
}

/// Returns the row of one consumer.
pub(crate) async fn row(store: &SeaOrm, consumer: &str) -> Result<Option<Loss>, StoreError> {
    Ok(losses(store)
        .await?
        .into_iter()
        .find(|row| row.consumer == consumer))
}

/// Returns the condition that the consumer's row still is `old`.
fn is_unchanged(store: &SeaOrm, old: &Loss) -> Fragment {
    let rewind = old
        .rewind
        .map_or_else(|| sql!("rewind_id IS NULL"), |id| sql!("rewind_id = ${id}"));
    sql!(
        "consumer = ${store.service.qualify(&old.consumer)} AND checkpoint = ${old.checkpoint} AND {rewind}"
    )
}

async fn insert_empty(store: &SeaOrm, consumer: &str) -> Result<Loss, StoreError> {
    let insert = sql!(
        "INSERT INTO {store.tables().loss} (consumer, checkpoint, lost) VALUES (${store.service.qualify(consumer)}, '', 0)"
    );
    store
        .insert_new(WRITE, store.statement(insert), "consumer")
        .await?;
    Ok(Loss {
        consumer: consumer.to_owned(),
        ..Loss::default()
    })
}

/// Saves a position that was observed while `new.server` had the database. The transaction checks the server again,
/// because a new one can lack the commits before that position.
pub(crate) async fn save(
    store: &SeaOrm,
    old: Option<&Loss>,
    new: &Loss,
) -> Result<bool, StoreError> {
    let old = match old {
        Some(old) => old.clone(),
        None => insert_empty(store, &new.consumer).await?,
    };
    let expected = new.server.clone().unwrap_or_default();
    let tx = SystemTransaction::begin(store, WRITE).await?;
    if let Some(query) = store.dialect().server_query(store.tables())
        && tx.fetch(query, read_server).await?.pop().as_ref() != Some(&expected)
    {
        tx.rollback().await;
        return Ok(false);
    }
    let update = sql!(
        "UPDATE {store.tables().loss} SET checkpoint = ${new.checkpoint}, server_identity = ${expected.identity}, \
         server_started = ${expected.started}, rewind_id = NULL, rewind_paused = NULL WHERE {is_unchanged(store, &old)}"
    );
    let updated = tx.execute(store.statement(update)).await?;
    tx.commit().await?;
    Ok(updated > 0)
}

pub(crate) async fn request_rewind(
    store: &SeaOrm,
    consumer: &str,
    old: Option<&Loss>,
) -> Result<bool, StoreError> {
    let old = match old {
        Some(old) => old.clone(),
        None => insert_empty(store, consumer).await?,
    };
    let update = sql!(
        "UPDATE {store.tables().loss} SET rewind_id = ${Uuid::new_v4()} WHERE {is_unchanged(store, &old)}"
    );
    Ok(store
        .execute(WRITE, store.statement(update))
        .await?
        .rows_affected()
        > 0)
}

/// Pauses a consumer, unless that was done for its due rewind before. Returns whether an operator has resumed it since.
pub(crate) async fn confirm_rewind(store: &SeaOrm, consumer: &str) -> Result<bool, StoreError> {
    let component = Component::Consumer(consumer.to_owned());
    let subject = component.to_string();
    if row(store, consumer)
        .await?
        .is_some_and(|row| row.was_paused)
    {
        return Ok(!store
            .read_operator_state()
            .await?
            .pauses
            .contains_key(&subject));
    }
    tracing::error!(consumer, "the consumer is paused, because {PAUSE_REASON}");
    let entry = store
        .start_entry(OWN_PAUSE, "pause", &subject, PAUSE_REASON)
        .await?;
    store.pause(&component, entry).await?;
    store
        .finish_entry(entry, AuditState::Done, &format!("{subject} is paused"))
        .await?;
    set_paused(store, consumer, "1").await?;
    Ok(false)
}

/// Forgets that a consumer was paused for a rewind that is done.
pub(crate) async fn end_rewind(store: &SeaOrm, consumer: &str) -> Result<(), StoreError> {
    set_paused(store, consumer, "NULL").await
}

async fn set_paused(store: &SeaOrm, consumer: &str, value: &'static str) -> Result<(), StoreError> {
    let update = sql!(
        "UPDATE {store.tables().loss} SET rewind_paused = {value} WHERE consumer = ${store.service.qualify(consumer)}"
    );
    store
        .execute(WRITE, store.statement(update))
        .await
        .map(drop)
}
