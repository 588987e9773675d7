//! Lists the messages in the attempt log that wait for a retry, and records an operator's request for such a message.

use std::{
    collections::HashMap,
    time::{Duration, SystemTime},
};

use outbox_core::{error::StoreError, store::OperatorRequest};
use uuid::Uuid;

use crate::{SeaOrm, db::dialect::sql, queue::blocked::ListScope};

const LIST: &str = "list the messages that wait for a retry";
const REQUEST: &str = "request the next delivery of a message";

#[derive(Clone, Copy)]
pub(crate) enum RetryOrder {
    LatestFailure,
    /// A failure does not change this order, so the pages of a list do not overlap.
    NewestMessage,
}

/// Lists the service's retrying messages.
pub(crate) async fn list(
    store: &SeaOrm,
    scope: ListScope<'_>,
    order: RetryOrder,
    limit: u32,
) -> Result<Vec<RetryingMessage>, StoreError> {
    let prefix = store.service.qualify("");
    let is_own = sql!("SUBSTR(consumer, 1, {prefix.len()}) = ${prefix}");
    let in_scope = match scope {
        ListScope::All => is_own,
        ListScope::Consumer(name) => sql!("consumer = ${store.service.qualify(name)}"),
        ListScope::Message(id) => sql!("event_id = ${id} AND {is_own}"),
    };
    let order = match order {
        RetryOrder::LatestFailure => "changed_at",
        RetryOrder::NewestMessage => "event_id",
    };
    let failing_for = store.age("COALESCE(first_failed_at, changed_at)");
    let since_due = store.age("next_attempt_at");
    let statement = store.statement(sql!(
        "SELECT consumer, message_id, event_id, event_type, ordering_key, attempts, COALESCE(waits, 0) AS waits, last_error, \
         {failing_for} AS failing_for, -{since_due} AS due_in FROM {store.tables().attempt} \
         WHERE event_id IS NOT NULL AND {in_scope} ORDER BY {order} DESC LIMIT ${limit}"
    ));
    store
        .fetch(LIST, statement, |row| {
            let consumer: String = row.get("consumer")?;
            Ok(RetryingMessage {
                consumer: store
                    .service
                    .unqualify(&consumer)
                    .unwrap_or(&consumer)
                    .to_owned(),
                attempt_id: row.get("message_id")?,
                message_id: row.get("event_id")?,
                event_type: row.get("event_type")?,
                key: row.get("ordering_key")?,
                attempts: row.get("attempts")?,
                waits: row.get("waits")?,
                error: row.get("last_error")?,
                failing_for: row.get("failing_for")?,
                due_in: row.get("due_in")?,
            })
        })
        .await
}

/// Returns the last change of each running attempt of a handler without a transaction, by its consumer and its id in the log.
pub(crate) async fn running(
    store: &SeaOrm,
    only: Option<&str>,
) -> Result<HashMap<(String, Uuid), SystemTime>, StoreError> {
    let changed_at = store.micros("changed_at");
    let select = sql!(
        "SELECT consumer, message_id, {changed_at} AS changed FROM {store.tables().attempt} WHERE exclusive_until > {store.now()}"
    );
    let rows = store.fetch(LIST, store.statement(select), |row| {
        let qualified: String = row.get("consumer")?;
        let consumer = store
            .service
            .unqualify(&qualified)
            .filter(|name| only.is_none_or(|only| only == *name));
        let id = row.get("message_id")?;
        let changed = row.get("changed")?;
        Ok(consumer.map(|name| ((name.to_owned(), id), changed)))
    });
    Ok(rows.await?.into_iter().flatten().collect())
}

/// The state of the message for which [`request`] was called.
pub(crate) enum RequestOutcome {
    /// The message waits for its retry. `receipt` identifies the delayed delivery, so that the caller can ask for the
    /// redelivery now.
    Delayed { receipt: String },
    /// The message has no delay to end: an attempt is running, or the request has already had its effect.
    NotDelayed,
    /// The attempt log has no row for the message.
    NotFound,
}

/// Records an operator's request in the attempt log. The message's next delivery finds the request, and carries it out.
pub(crate) async fn request(
    store: &SeaOrm,
    consumer: &str,
    id: Uuid,
    request: OperatorRequest,
) -> Result<RequestOutcome, StoreError> {
    let table = &store.tables().attempt;
    let condition = sql!("message_id = ${id} AND consumer = ${store.service.qualify(consumer)}");
    let request = match request {
        OperatorRequest::Retry => "retry",
        OperatorRequest::DeadLetter => "dead-letter",
    };
    let select = store.statement(sql!("SELECT receipt FROM {table} WHERE {condition}"));
    let sql = sql!(
        "UPDATE {table} SET request = '{request}', next_attempt_at = CASE WHEN next_attempt_at IS NOT NULL THEN {store.now()} \
         END WHERE {condition}"
    );
    let updated = store.execute(REQUEST, store.statement(sql)).await?;
    if updated.rows_affected() == 0 {
        return Ok(RequestOutcome::NotFound);
    }
    // The row can be gone by now, if a consumer has carried out the request since the `UPDATE`.
    let receipt = store
        .fetch_one(REQUEST, select, |row| row.get("receipt"))
        .await?;
    Ok(match receipt.flatten() {
        Some(receipt) => RequestOutcome::Delayed { receipt },
        None => RequestOutcome::NotDelayed,
    })
}

/// A message in the attempt log that has failed, and is neither handled nor dead.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RetryingMessage {
    /// The message's consumer.
    pub(crate) consumer: String,
    /// The id under which the attempt log knows the message. This id is a hash of the message's CloudEvents `source`
    /// and of `message_id`.
    pub(crate) attempt_id: Uuid,
    /// The message's own id.
    pub(crate) message_id: Uuid,
    /// The event's stable name.
    pub(crate) event_type: String,
    /// The ordering key.
    pub(crate) key: Option<String>,
    /// The number of failures that count as attempts.
    pub(crate) attempts: u32,
    /// The number of failures that do not count as attempts, because the handler waits for something.
    pub(crate) waits: u32,
    /// The last error.
    pub(crate) error: Option<String>,
    /// The time since the message's first failure.
    pub(crate) failing_for: Duration,
    /// The time until the message's redelivery. `None` while an attempt runs.
    pub(crate) due_in: Option<Duration>,
}

/// Returns the headers of a retrying message, if the message waits in a queue in the database.
#[cfg(feature = "sagas")]
pub(crate) async fn queued_headers(
    store: &SeaOrm,
    consumer: &str,
    id: Uuid,
) -> Result<Option<outbox_core::Headers>, StoreError> {
    use crate::queue::{delivery::settle::parse_receipt, message};

    let tables = store.tables();
    let sql = sql!(
        "SELECT receipt FROM {tables.attempt} WHERE message_id = ${id} AND consumer = ${store.service.qualify(consumer)}"
    );
    let statement = store.statement(sql);
    let receipt = store.fetch_one(LIST, statement, |row| row.get::<Option<String>>("receipt"));
    let receipt = receipt.await?.flatten().unwrap_or_default();
    let Some((queue, seq)) = parse_receipt(&receipt) else {
        return Ok(None);
    };
    let sql =
        sql!("SELECT headers FROM {tables.queue_message} WHERE queue = ${queue} AND seq = ${seq}");
    let statement = store.statement(sql);
    let lines = store.fetch_one(LIST, statement, |row| row.get::<String>("headers"));
    Ok(lines.await?.as_deref().map(message::headers))
}
