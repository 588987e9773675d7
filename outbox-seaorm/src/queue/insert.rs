//! Inserts the rows of messages into the stream or into queues.

use std::time::SystemTime;

use outbox_core::{broker::WireMessage, error::StoreError};
use sea_orm::Statement;
use uuid::Uuid;

use super::message::lines;
use crate::db::{
    Db,
    clock::time_micros,
    dialect::{Column, Fragment, Items, literal, sql},
    packet::PacketLimit,
    system_transaction::SystemTransaction,
};

pub(super) const ENQUEUE: &str = "store messages in the queues";
/// An estimate for the bytes that a row adds to a statement, apart from its texts and its payload.
const ROW_OVERHEAD: usize = 200;

/// A row to insert into `outbox_queue_message` or `outbox_stream_message`.
pub(super) struct NewMessageRow<'a> {
    /// The queue that gets the row. It is `None` for a row of the stream.
    pub(super) queue: Option<&'a str>,
    /// The row's number in that queue, or in the stream.
    pub(super) seq: i64,
    /// The stream that first stored the message. It can belong to another broker.
    pub(super) origin_stream: &'a str,
    /// The message's number in `origin_stream`.
    pub(super) origin_seq: i64,
    pub(super) stored_at: SystemTime,
    pub(super) message: &'a WireMessage,
}

impl NewMessageRow<'_> {
    fn size(&self) -> usize {
        self.message.payload.len()
            + self.message.headers.size()
            + self.message.subject.len()
            + self.queue.map_or(0, str::len)
            + self.origin_stream.len()
            + ROW_OVERHEAD
    }
}

/// Inserts `rows` in chunks that the server accepts. Either all rows are for queues, or all are for the stream.
///
/// The statement of the last chunk is returned instead of run, so that the caller can send it together with others.
pub(super) async fn insert_rows(
    tx: &SystemTransaction<'_>,
    mut rows: &[NewMessageRow<'_>],
) -> Result<Vec<Statement>, StoreError> {
    let store = tx.db;
    let total_bytes = rows.iter().map(NewMessageRow::size).sum();
    let read_limit = PacketLimit::read(store, tx.connection()?, total_bytes);
    let max_bytes = store.bounded(ENQUEUE, read_limit).await?.per_statement();
    let mut unsent = Vec::new();
    while !rows.is_empty() {
        tx.execute_all(unsent).await?;
        let mut bytes = 0;
        let fitting = rows.iter().take_while(|row| {
            bytes += row.size();
            bytes <= max_bytes
        });
        let count = store.dialect().insert_chunk_size(fitting.count().max(1));
        let (chunk, rest) = rows.split_at(count);
        unsent = vec![insert_statement(store, chunk)];
        rows = rest;
    }
    Ok(unsent)
}

fn insert_statement(store: &Db, rows: &[NewMessageRow<'_>]) -> Statement {
    let texts =
        |text: fn(&NewMessageRow<'_>) -> String| Items::Texts(rows.iter().map(text).collect());
    let numbers =
        |number: fn(&NewMessageRow<'_>) -> i64| Items::Numbers(rows.iter().map(number).collect());
    // A message without an id is sent with the nil id, and stored with NULL.
    let nil = literal::id(store.dialect().backend(), Uuid::nil());
    let id_or_null = |id: &Fragment| sql!("NULLIF({id}, {nil})");
    let ids = rows.iter().map(|row| row.message.id.unwrap_or_default());
    let payloads = rows.iter().map(|row| row.message.payload.to_vec());
    let mut columns = vec![
        Column::around("message_id", Items::Ids(ids.collect()), id_or_null),
        Column::new(
            "subject",
            texts(|row| row.message.subject.replace('\0', "")),
        ),
        Column::new("headers", texts(|row| lines(&row.message.headers))),
        Column::new("payload", Items::Bytes(payloads.collect())),
        Column::around(
            "stored_at",
            numbers(|row| time_micros(row.stored_at)),
            |micros| store.time_of(micros),
        ),
        Column::new("seq", numbers(|row| row.seq)),
    ];
    let table = if rows.iter().any(|row| row.queue.is_some()) {
        columns.extend([
            Column::new(
                "queue",
                texts(|row| row.queue.unwrap_or_default().to_owned()),
            ),
            Column::new("origin_stream", texts(|row| row.origin_stream.to_owned())),
            Column::new("origin_seq", numbers(|row| row.origin_seq)),
        ]);
        &store.tables().queue_message
    } else {
        &store.tables().stream_message
    };
    store.dialect().insert(table, &columns, rows.len())
}

/// Inserts no row, and fails if the table of the queues' messages is missing, locked or forbidden.
///
/// A transfer checks this before it starts to read from RabbitMQ or Kafka. A broker can limit the deliveries of a
/// message, and each start would use up one delivery of messages that then cannot be stored.
pub(crate) async fn check_insert(store: &Db) -> Result<(), StoreError> {
    let columns = "queue, seq, subject, headers, payload, stored_at, origin_stream, origin_seq";
    let sql = sql!(
        "INSERT INTO {store.tables().queue_message} ({columns}) SELECT {columns} FROM {store.tables().queue_message} \
         WHERE 1 = 0"
    );
    store.execute(ENQUEUE, store.statement(sql)).await.map(drop)
}
