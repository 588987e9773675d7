//! Writes the positions of consumers into `outbox_loss`, together with the lost messages that a comparison has found.

use std::sync::atomic::Ordering::Relaxed;

use outbox_core::{
    error::StoreError,
    internal::counted,
    store::{Component, Copies, DatabaseServer, KnownOrigins, Loss},
};
use sea_orm::{DbErr, Statement};
use uuid::Uuid;

use super::loss::row;
use crate::{
    SeaOrm,
    audit::entry::AuditState,
    db::{
        dialect::{ControlFile, Fragment, sql},
        error::{is_denied, is_untranslatable},
        rows::SqlRow,
        system_transaction::SystemTransaction,
    },
    queue::{self, consumers},
};

const IDENTIFY: &str = "identify the database's server";
const WRITE: &str = "record the position of a consumer";
/// The operator's name in a pause that outbox has begun.
pub(crate) const OWN_PAUSE: &str = "outbox itself";

fn read_server(row: SqlRow<'_>) -> Result<DatabaseServer, DbErr> {
    Ok(DatabaseServer {
        identity: row.get("identity")?,
        started: row.get("started")?,
        run: row.get("run")?,
    })
}

fn server_query(store: &SeaOrm) -> Option<Statement> {
    let control_file = if store.inner.lacks_control_file.load(Relaxed) {
        ControlFile::Denied
    } else {
        ControlFile::Readable
    };
    store.dialect().server_query(store.tables(), control_file)
}

pub(crate) async fn server(store: &SeaOrm) -> Result<DatabaseServer, StoreError> {
    let read = async || match server_query(store) {
        Some(query) => Ok(store
            .fetch_one(IDENTIFY, query, read_server)
            .await?
            .unwrap_or_default()),
        None => Ok::<_, StoreError>(DatabaseServer::default()),
    };
    match read().await {
        Err(error) if is_denied(&error) => {
            // The denial can also concern the table.
            store.inner.lacks_control_file.store(true, Relaxed);
            read()
                .await
                .inspect_err(|_| store.inner.lacks_control_file.store(false, Relaxed))
        }
        found => found,
    }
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

async fn existing_row(
    store: &SeaOrm,
    consumer: &str,
    old: Option<&Loss>,
) -> Result<Loss, StoreError> {
    if let Some(old) = old {
        return Ok(old.clone());
    }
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

/// Saves a position that was observed `on` one server. The transaction checks the server again, because a new one can lack the
/// commits before that position.
pub(crate) async fn save(
    store: &SeaOrm,
    old: Option<&Loss>,
    new: &Loss,
    on: &DatabaseServer,
    copies: Option<Copies<'_>>,
) -> Result<bool, StoreError> {
    let old = existing_row(store, &new.consumer, old).await?;
    if let Some(copies) = copies {
        consumers::register(store, copies.spec).await?;
    }
    match (try_save(store, &old, new, on, copies).await, copies) {
        (Err(error), Some(copies)) if is_untranslatable(&error) => {
            let mut messages = copies.messages.to_vec();
            queue::to_ascii(&mut messages);
            try_save(
                store,
                &old,
                new,
                on,
                Some(Copies {
                    messages: &messages,
                    ..copies
                }),
            )
            .await
        }
        (saved, _) => saved,
    }
}

async fn try_save(
    store: &SeaOrm,
    old: &Loss,
    new: &Loss,
    on: &DatabaseServer,
    copies: Option<Copies<'_>>,
) -> Result<bool, StoreError> {
    let server = new.server.as_ref().map_or_default(|server| {
        sql!(", server_identity = ${server.identity}, server_started = ${server.started}, rewind_paused = NULL")
    });
    let update = sql!(
        "UPDATE {store.tables().loss} SET checkpoint = ${new.checkpoint}, rewind_id = NULL{server} WHERE {is_unchanged(store, old)}"
    );
    let tx = SystemTransaction::begin(store, WRITE).await?;
    let is_on_server = match server_query(store) {
        Some(query) => tx.fetch(query, read_server).await?.pop().as_ref() == Some(on),
        None => true,
    };
    if !is_on_server || tx.execute(store.statement(update)).await? == 0 {
        tx.rollback().await;
        return Ok(false);
    }
    match copies {
        Some(copies) => {
            queue::commit_with_copies(
                store,
                tx,
                &store.service.qualify(&new.consumer),
                copies.messages,
            )
            .await?
        }
        None => tx.commit().await?,
    }
    Ok(true)
}

/// Returns the origins of the messages in a consumer's queue, and of its letters that meet `letters`.
pub(crate) async fn known_origins(
    store: &SeaOrm,
    consumer: &str,
    first: u64,
    letters: &'static str,
) -> Result<KnownOrigins, StoreError> {
    let tables = store.tables();
    let name = store.service.qualify(consumer);
    let stored_at = store.micros("stored_at");
    let columns = sql!("origin_stream, origin_seq, {stored_at} AS stored_micros");
    let select = sql!(
        "SELECT {columns} FROM {tables.queue_message} WHERE queue = ${name} AND origin_seq >= ${first} \
         UNION ALL SELECT {columns} FROM {tables.dead_letter} WHERE consumer = ${name} AND origin_seq >= ${first} AND {letters}"
    );
    let origins = store.fetch(
        "look for the messages that a consumer already has",
        store.statement(select),
        |row| row.origin(),
    );
    Ok(origins.await?.into_iter().collect())
}

pub(crate) async fn request_rewind(
    store: &SeaOrm,
    consumer: &str,
    old: Option<&Loss>,
) -> Result<(), StoreError> {
    let old = existing_row(store, consumer, old).await?;
    let update = sql!(
        "UPDATE {store.tables().loss} SET rewind_id = ${Uuid::new_v4()} WHERE {is_unchanged(store, &old)}"
    );
    store
        .execute(WRITE, store.statement(update))
        .await
        .map(drop)
}

/// Pauses a consumer that would repeat too much, unless that was done before. Returns whether an operator has resumed it since.
pub(crate) async fn confirm_repeat(
    store: &SeaOrm,
    consumer: &str,
    lost: Option<u64>,
) -> Result<bool, StoreError> {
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
    let messages = lost.map_or_else(
        || "these messages".to_owned(),
        |lost| counted(lost, "message"),
    );
    let reason = format!(
        "the database lacks over an hour of this consumer's work, for example after a restore. When you resume the consumer, it \
         handles {messages} again, and their mails and other outside calls repeat"
    );
    tracing::error!(consumer, "the consumer is paused, because {reason}");
    let entry = store
        .start_entry(OWN_PAUSE, "pause", &subject, &reason)
        .await?;
    store.pause(&component, entry).await?;
    store
        .finish_entry(entry, AuditState::Done, &format!("{subject} is paused"))
        .await?;
    set_paused(store, consumer, "1").await?;
    Ok(false)
}

/// Forgets that a consumer was paused for a repetition that is done.
pub(crate) async fn end_repeat(store: &SeaOrm, consumer: &str) -> Result<(), StoreError> {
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
