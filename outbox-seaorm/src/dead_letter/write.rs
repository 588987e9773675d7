//! Stores a dead letter.

use std::time::SystemTime;

use outbox_core::{
    broker::{DeadLetter, DeadReason, StreamPosition, WireMessage},
    error::{StoreError, StoreErrorKind},
    store::MessageKey,
};
use sea_orm::Value;
use uuid::Uuid;

use super::copies;
use crate::{
    SeaOrm,
    db::{
        clock::time_micros,
        error::refused,
        packet::{self, PacketLimit},
        rows::signed,
        system_transaction::SystemTransaction,
    },
    queue::{delivery::ordering::chain, message::lines},
};

const STORE: &str = "store a dead letter";

/// Stores a letter, unless its message has one. Returns the letter's number.
pub(crate) async fn store(
    store: &SeaOrm,
    letter: &DeadLetter,
    key: Option<MessageKey>,
    replayed: Option<u64>,
    has_copy: bool,
) -> Result<u64, StoreError> {
    let table = &store.tables().dead_letter;
    let consumer = store.service.qualify(&letter.consumer);
    check_size(store, &letter.message).await?;
    let columns = columns(store, &consumer, letter, has_copy);
    let values = || columns.iter().map(|(.., value)| value.clone());
    let replace = async |number: u64, condition: &str| {
        let mut changes: Vec<_> = columns
            .iter()
            .map(|(name, bind, _)| format!("{name} = {bind}"))
            .collect();
        if !has_copy {
            // The DLQ can still have the copy of an earlier failure.
            changes.push(copies::outdate(store));
        }
        let sql = format!(
            "UPDATE {table} SET {}, state = 'dead', paced_by = NULL WHERE number = ? AND {condition}",
            changes.join(", ")
        );
        let statement = store.sql(&sql, values().chain([signed(number)]).collect());
        store.execute(STORE, statement).await.map(|_| number)
    };
    if let Some(number) = replayed {
        return replace(
            number,
            &format!("paced_by = 0 AND replays = {}", letter.replays),
        )
        .await;
    }

    let origin = &letter.origin;
    let fingerprint = key.map_or_else(|| by_position(origin), |key| key.fingerprint());
    let identity: Vec<Value> = vec![consumer.as_str().into(), fingerprint.into()];
    let (names, binds): (Vec<_>, Vec<_>) = columns
        .iter()
        .map(|(name, bind, _)| (*name, bind.as_str()))
        .unzip();
    let insert = format!(
        "INSERT INTO {table} ({}, consumer, fingerprint, origin_stream, origin_seq, stored_at, service, state, replays) \
         VALUES ({}, ?, ?, ?, ?, {}, {}, 'dead', 0)",
        names.join(", "),
        binds.join(", "),
        store.time_parameter(),
        store.service.literal()
    );
    let position = [
        text(&origin.stream).into(),
        signed(origin.sequence),
        time_micros(origin.stored_at).into(),
    ];
    let insert = store.sql(
        &insert,
        values().chain(identity.clone()).chain(position).collect(),
    );
    let is_new = store
        .insert_new(STORE, insert, "consumer, fingerprint")
        .await?;

    let select = format!("SELECT number FROM {table} WHERE consumer = ? AND fingerprint = ?");
    let find = async || {
        let number = store
            .fetch_one(STORE, store.sql(&select, identity.clone()), |row| {
                row.get("number")
            })
            .await?;
        number.ok_or_else(|| {
            refused(
                StoreErrorKind::Busy,
                STORE,
                "the dead letter was removed meanwhile",
            )
        })
    };
    if !is_new {
        // After a rollback, the handler that was missing can fail.
        let removed = DeadReason::HandlerRemoved;
        let excluded = DeadReason::SubjectExcluded;
        replace(
            find().await?,
            &format!(
                "(state = 'deleted' OR state = 'dead' AND reason IN ('{removed}', '{excluded}'))"
            ),
        )
        .await?;
    }
    find().await
}

/// The columns that a later failure replaces, each with its expression and its parameter.
fn columns(
    store: &SeaOrm,
    consumer: &str,
    letter: &DeadLetter,
    has_copy: bool,
) -> Vec<(&'static str, String, Value)> {
    let message = &letter.message;
    let plain = |name, value: Value| (name, "?".to_owned(), value);
    let time =
        |name, at: Option<SystemTime>| (name, store.time_parameter(), at.map(time_micros).into());
    let mut columns = vec![
        plain("message_id", message.id.into()),
        plain("subject", text(&message.subject).into()),
        plain("headers", lines(&message.headers).into()),
        plain("payload", message.payload.to_vec().into()),
        plain("chain", chain(consumer, message).into()),
        plain("reason", letter.reason.as_str().into()),
        plain("error", text(&letter.error).into()),
        plain(
            "first_error",
            letter.first_error.as_deref().map(text).into(),
        ),
        plain("attempts", signed(letter.attempts.into())),
        plain("deliveries", signed(letter.deliveries)),
        time("first_failed_at", letter.first_failed_at),
        time("dead_at", Some(letter.dead_at)),
    ];
    if has_copy {
        columns.push(plain("has_copy", 1_i32.into()));
        columns.push(time("copy_outdated_at", Some(letter.dead_at)));
    }
    columns
}

/// PostgreSQL has no NUL character in texts.
fn text(text: &str) -> String {
    text.replace('\0', "")
}

/// The fingerprint of a message whose headers cannot be read.
fn by_position(origin: &StreamPosition) -> Uuid {
    let position = format!(
        "{} {} {}",
        origin.stream,
        origin.sequence,
        time_micros(origin.stored_at)
    );
    Uuid::new_v5(&Uuid::NAMESPACE_OID, position.as_bytes())
}

/// MySQL closes the connection after a statement that is too large, which would look like an outage.
async fn check_size(store: &SeaOrm, message: &WireMessage) -> Result<(), StoreError> {
    /// The errors and the other columns.
    const REST: usize = 16 << 10;
    let size = message.payload.len() + message.headers.size() + REST;
    if size <= packet::SMALL {
        return Ok(());
    }
    let tx = SystemTransaction::begin_volatile(store, STORE).await?;
    let limit = store
        .bounded(STORE, PacketLimit::read(store, &tx, size))
        .await?;
    tx.rollback().await;
    match limit.0.filter(|limit| size > *limit) {
        Some(limit) => Err(refused(
            StoreErrorKind::Configuration,
            STORE,
            format!("it needs {size} bytes: raise `max_allowed_packet`, which is {limit}"),
        )),
        None => Ok(()),
    }
}
