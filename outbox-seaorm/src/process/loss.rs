//! Maintains `outbox_loss`, which records the messages that a broker has deleted before a consumer handled them.

use std::time::Duration;

use outbox_core::{
    Problem,
    error::StoreError,
    store::{DatabaseServer, Loss},
};
use uuid::Uuid;

use crate::{
    SeaOrm,
    db::{
        clock::duration_micros,
        dialect::{Fragment, literal, sql},
    },
    service_record::subscriptions,
};

const READ: &str = "read the records of lost messages";
const WRITE: &str = "record lost messages";

/// Returns the rows of `outbox_loss` that belong to this service's consumers.
pub(crate) async fn losses(store: &SeaOrm) -> Result<Vec<Loss>, StoreError> {
    read(store, &Fragment::default()).await
}

/// Returns the row of one consumer.
pub(crate) async fn row(store: &SeaOrm, consumer: &str) -> Result<Option<Loss>, StoreError> {
    Ok(read(
        store,
        &sql!(" WHERE consumer = ${store.service.qualify(consumer)}"),
    )
    .await?
    .pop())
}

async fn read(store: &SeaOrm, filter: &Fragment) -> Result<Vec<Loss>, StoreError> {
    let lost_at = store.micros("lost_at");
    let sql = sql!(
        "SELECT consumer, checkpoint, reason, lost, {lost_at} AS lost_micros, server_identity, server_started, rewind_id, \
         COALESCE(rewind_paused, 0) AS was_paused FROM {store.tables().loss}{filter}"
    );
    let all = store.fetch(READ, store.statement(sql), |row| {
        let consumer: String = row.get("consumer")?;
        let Some(consumer) = store.service.unqualify(&consumer) else {
            return Ok(None);
        };
        Ok(Some(Loss {
            consumer: consumer.to_owned(),
            checkpoint: row.get("checkpoint")?,
            reason: row.get("reason")?,
            count: row.get("lost")?,
            at: row.get("lost_micros")?,
            repaired: None,
            server: row
                .get::<Option<String>>("server_identity")?
                .zip(row.get("server_started")?)
                .map(|(identity, started)| DatabaseServer {
                    identity,
                    started,
                    run: String::new(),
                }),
            rewind: row.get("rewind_id")?,
            was_paused: row.get("was_paused")?,
        }))
    });
    Ok(all.await?.into_iter().flatten().collect())
}

/// Returns the messages of `consumer` that have waited for a redelivery by the broker for at least `min_age`.
///
/// A message that has an inbox row or a dead letter no longer waits.
pub(super) async fn broker_retries(
    store: &SeaOrm,
    consumer: &str,
    min_age: Duration,
) -> Result<Vec<Uuid>, StoreError> {
    let tables = store.tables();
    let recorded = subscriptions::read(store).await?;
    let inboxes = recorded.inboxes(consumer).into_iter();
    let inboxes = inboxes
        .map(|inbox| literal::text(store.dialect().backend(), &store.service.qualify(inbox)));
    let inboxes = Fragment::join(inboxes, ", ");
    let latest = store.shifted(&store.now(), -duration_micros(min_age));
    // `receipt` identifies the delivery that has failed. If it begins with `queue` or `replay`, the database redelivers
    // the message, and not the broker. Without the `CASE`, the planner could read all letters of the consumer.
    let sql = sql!(
        "SELECT message_id FROM {tables.attempt} AS a WHERE consumer = ${store.service.qualify(consumer)} \
         AND next_attempt_at IS NOT NULL AND changed_at < {latest} \
         AND receipt NOT LIKE 'queue %' AND receipt NOT LIKE 'replay %' \
         AND NOT EXISTS (SELECT 1 FROM {tables.inbox} AS i \
         WHERE i.consumer IN ({inboxes}) AND i.message_id IN (a.event_id, a.message_id)) \
         AND NOT EXISTS (SELECT 1 FROM {tables.dead_letter} AS d WHERE d.message_id = a.event_id \
         AND CASE WHEN d.consumer = a.consumer THEN 1 ELSE 0 END = 1) LIMIT 1000"
    );
    let operation = "look for deleted messages that wait for a retry";
    store
        .fetch(operation, store.statement(sql), |row| row.get("message_id"))
        .await
}

/// Saves a consumer's new baseline, and adds the losses of `new`. A baseline is the last observation of the broker,
/// with which the next observation is compared to find lost messages.
///
/// Returns `false`, and saves nothing, if the stored baseline is no longer `old`. Another process has then saved its
/// observation first, and the same loss must not be counted twice.
pub(crate) async fn save_baseline(
    store: &SeaOrm,
    old: Option<&str>,
    new: &Loss,
) -> Result<bool, StoreError> {
    let table = &store.tables().loss;
    let now = store.now();
    let consumer = store.service.qualify(&new.consumer);
    let is_saved = if let Some(old) = old {
        let at = if new.reason.is_some() {
            now
        } else {
            sql!("lost_at")
        };
        let reason = if new.repaired.is_some() {
            sql!("${new.reason}")
        } else {
            sql!("COALESCE(${new.reason}, reason)")
        };
        let sql = sql!(
            "UPDATE {table} SET checkpoint = ${new.checkpoint}, reason = {reason}, lost = lost + ${new.count}, lost_at = {at} \
             WHERE consumer = ${consumer} AND checkpoint = ${old}"
        );
        let done = store.execute(WRITE, store.statement(sql)).await?;
        done.rows_affected() > 0
    } else {
        let sql = sql!(
            "INSERT INTO {table} (checkpoint, reason, lost, consumer, lost_at) \
             VALUES (${new.checkpoint}, ${new.reason}, ${new.count}, ${consumer}, {now})"
        );
        store
            .insert_new(WRITE, store.statement(sql), "consumer")
            .await?
    };
    if is_saved && let Some(problem) = outbox_core::internal::loss::problem(new) {
        tracing::error!(consumer = new.consumer, "{problem}");
    }
    if is_saved && let Some(loss) = &new.repaired {
        let name = &new.consumer;
        let summary = format!(
            "relays have published the messages again that a stream of consumer `{name}` had lost"
        );
        tracing::info!(consumer = name, loss, "{summary}");
        store.note(
            Problem::history(summary)
                .of_consumer(name)
                .about("repaired")
                .with_error(loss.as_str()),
        );
    }
    Ok(is_saved)
}

/// Clears the loss that an operator has seen, with its `count` and `reason`. A loss that was recorded since then stays.
pub(crate) async fn acknowledge(
    store: &SeaOrm,
    consumer: &str,
    count: u64,
    reason: &str,
) -> Result<(), StoreError> {
    // `reason` is assigned first, because on MySQL an assignment sees the new values of the assignments before it.
    let sql = sql!(
        "UPDATE {store.tables().loss} SET reason = CASE WHEN lost > ${count} OR reason <> ${reason} THEN reason END, \
         lost = CASE WHEN lost > ${count} THEN lost - ${count} ELSE 0 END WHERE consumer = ${store.service.qualify(consumer)}"
    );
    store.execute(WRITE, store.statement(sql)).await.map(drop)
}
