//! Combines the statements of handlers that run without a transaction.
//!
//! Such a handler needs four statements per message, which [`CoalescedStep`] lists. When several handlers need the same
//! statement at the same time, one statement runs for all their messages. This shared statement assumes the usual case:
//! each message is new, and no copy of it is running. If that is wrong for one message, or the statement fails,
//! [`SeaOrm::coalesced`] returns `false` to all its callers. Each caller then runs a separate statement that covers all
//! cases, and is correct even if the shared statement has changed some rows.

use std::time::Duration;

use futures_util::future::join_all;
use outbox_core::{broker::ServerMark, error::StoreError};
use sea_orm::{ConnectionTrait, ExecResult, Statement};
use uuid::Uuid;

use super::{handler_commit::finished_on, letter};
use crate::{
    db::{
        batches::Batches,
        clock::duration_micros,
        dialect::{Column, Fragment, Items, literal, padded, sql},
        error::failed,
        rows,
        tables::Table,
        tenant,
    },
    outbox::cancellation,
    store::{CoalescedRequest, CoalescedRow, CoalescingQueue, SeaOrm},
};

/// The most rows in one batch.
const MAX_ROWS: usize = 256;
/// An INSERT with up to this many rows is never split into chunks. That covers the default concurrency of a consumer.
const MAX_UNSPLIT_ROWS: usize = 16;
/// The pause between two batches of `ClearAttempts`. No handler waits for that statement, so it can collect more rows.
const CLEAR_PAUSE: Duration = Duration::from_millis(20);

/// The statements that handlers can share, in the order in which a message needs them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CoalescedStep {
    /// Records in the attempt log that the handler starts. For the given time, no copy of the message can start.
    OpenAttempt(Duration),
    /// Checks that the message has no inbox row, no dead letter, and no request for its cancellation.
    CheckIsNew,
    /// Checks only the dead letter and the cancellation. A handler with a transaction needs this step, and none of the others.
    CheckHasNoMark,
    /// Inserts the message's inbox row. Fails on another [server](crate::db::failover) than the given one.
    Record(Option<ServerMark>),
    /// Deletes the message's row from the attempt log.
    ClearAttempts,
}

impl SeaOrm {
    /// Runs `step` for `rows`, together with the rows of concurrent callers. Returns whether the step has succeeded for all
    /// rows of the shared statements.
    pub(crate) async fn coalesced(
        &self,
        operation: &'static str,
        step: CoalescedStep,
        consumer: &str,
        rows: impl IntoIterator<Item = CoalescedRow>,
    ) -> bool {
        let consumer = &self.service.qualify(consumer);
        let queue = self
            .inner
            .coalesced
            .lock()
            .entry(format!("{step:?} {consumer}"))
            .or_insert_with(|| start_queue(operation, step, consumer))
            .clone();
        let requests: Vec<_> = rows
            .into_iter()
            .map(|row| {
                queue.ask(CoalescedRequest {
                    store: self.clone(),
                    row,
                })
            })
            .collect();
        let answers = join_all(requests).await;
        answers.into_iter().all(|answer| answer == Some(true))
    }
}

/// Starts the task that runs `step` for batches of this consumer's rows.
fn start_queue(operation: &'static str, step: CoalescedStep, consumer: &str) -> CoalescingQueue {
    let pause = match step {
        CoalescedStep::ClearAttempts => CLEAR_PAUSE,
        _ => Duration::ZERO,
    };
    let consumer = consumer.to_owned();
    Batches::new(MAX_ROWS, pause, move |requests: Vec<CoalescedRequest>| {
        let consumer = consumer.clone();
        async move {
            let Some(CoalescedRequest { store, .. }) = requests.first() else {
                return Vec::new();
            };
            let mut rows: Vec<_> = requests.iter().map(|request| request.row).collect();
            // The rows go in ascending order, so that the statements of two processes do not deadlock.
            rows.sort_unstable();
            let succeeded = run(store, operation, step, &consumer, &rows).await;
            let all_succeeded = succeeded.is_ok_and(|count| count == rows.len() as u64);
            vec![all_succeeded; rows.len()]
        }
    })
}

/// Runs `step` for `rows`, in chunks if necessary. Returns the number of rows for which the step has succeeded.
async fn run(
    store: &SeaOrm,
    operation: &'static str,
    step: CoalescedStep,
    consumer: &str,
    mut rows: &[CoalescedRow],
) -> Result<u64, StoreError> {
    let is_insert = matches!(
        step,
        CoalescedStep::OpenAttempt(_) | CoalescedStep::Record(_)
    );
    let mut succeeded = 0;
    while !rows.is_empty() {
        let size = if is_insert && rows.len() > MAX_UNSPLIT_ROWS {
            store.dialect().insert_chunk_size(rows.len())
        } else {
            rows.len()
        };
        let (chunk, rest) = rows.split_at(size);
        let statement = statement(store, step, consumer, chunk);
        succeeded += match step {
            CoalescedStep::CheckIsNew | CoalescedStep::CheckHasNoMark => {
                count(store, operation, statement).await?
            }
            _ => write(store, operation, statement).await?.rows_affected(),
        };
        rows = rest;
    }
    Ok(succeeded)
}

/// Runs a query for the column `count`. If the pool for outbox's own statements is exhausted, the query may borrow a
/// connection from the handlers' pool.
async fn count(
    store: &SeaOrm,
    operation: &'static str,
    statement: Statement,
) -> Result<u64, StoreError> {
    let overflow = match store.dialect().enable_autocommit() {
        // A handler's connection may have autocommit off, so the query would leave a transaction open on it.
        Some(_) => None,
        None => store.connections.overflow().await,
    };
    let found = match overflow {
        Some(db) => {
            let tagged = store.connections.tagged(statement);
            store.bounded(operation, db.query_all_raw(tagged)).await?
        }
        None => store.query(operation, statement).await?,
    };
    let counts = rows::read_all(&found, |row| row.get::<u64>("count"))
        .map_err(|error| failed(operation, &error))?;
    Ok(counts.into_iter().sum())
}

/// Runs a statement that writes. If the pool for outbox's own statements is exhausted, the statement may borrow a
/// connection from the handlers' pool.
async fn write(
    store: &SeaOrm,
    operation: &'static str,
    statement: Statement,
) -> Result<ExecResult, StoreError> {
    if let Some(db) = store.connections.overflow().await {
        let Some(enable_autocommit) = store.dialect().enable_autocommit() else {
            let tagged = store.connections.tagged(statement);
            return store.bounded(operation, db.execute_raw(tagged)).await;
        };
        // A handler's connection may have autocommit off, and would then not commit the write. So autocommit is turned
        // on in the same round trip, which is possible only with literals in place of the parameters. The next
        // handler's transaction on this connection turns autocommit off again.
        if let Some(inlined) = literal::inline(&statement) {
            let sql = format!("{enable_autocommit}; {inlined}");
            return store.bounded(operation, db.execute_unprepared(&sql)).await;
        }
    }
    store.execute(operation, statement).await
}

fn statement(
    store: &SeaOrm,
    step: CoalescedStep,
    consumer: &str,
    rows: &[CoalescedRow],
) -> Statement {
    let ids: Vec<_> = rows.iter().map(|row| row.message_id).collect();
    let tokens: Vec<_> = rows.iter().map(|row| row.token).collect();
    match step {
        CoalescedStep::OpenAttempt(exclusive_for) => {
            let mut columns = open_attempt_columns(store, tokens, exclusive_for);
            let copy_ids: Option<_> = rows.iter().map(|row| row.copy_id).collect();
            columns.extend(copy_ids.map(|ids| Column::new("attempt_of", Items::Ids(ids))));
            let tenants = rows.iter().map(|row| row.tenant);
            columns.extend(tenant::column(
                store.dialect().backend(),
                "attempt_tenant",
                tenants,
            ));
            insert(store, &store.tables().attempt, consumer, ids, columns)
        }
        CoalescedStep::CheckIsNew => {
            let inbox_row = sql!(
                "SELECT 1 FROM {store.tables().inbox} WHERE message_id = wanted.id AND consumer = ${consumer}"
            );
            count_unmarked(store, consumer, ids, &sql!(" AND ({inbox_row}) IS NULL"))
        }
        CoalescedStep::CheckHasNoMark => count_unmarked(store, consumer, ids, &sql!("")),
        CoalescedStep::Record(server) => {
            let mut columns = vec![
                finished_on(store, server),
                Column::new("fingerprint", Items::Ids(tokens)),
                Column::constant("processed_at", store.now()),
            ];
            columns.extend(tenant::column(
                store.dialect().backend(),
                "inbox_tenant",
                rows.iter().map(|row| row.tenant),
            ));
            insert(store, &store.tables().inbox, consumer, ids, columns)
        }
        CoalescedStep::ClearAttempts => clear_attempts(store, consumer, &ids, &tokens),
    }
}

/// Returns the columns of new rows in the attempt log, each of which records one attempt that has started and not
/// ended. `starts` has the ids of these attempts.
fn open_attempt_columns(store: &SeaOrm, starts: Vec<Uuid>, exclusive_for: Duration) -> Vec<Column> {
    let durations = vec![duration_micros(exclusive_for); starts.len()];
    vec![
        Column::new("last_start", Items::Ids(starts)),
        Column::around("exclusive_until", Items::Numbers(durations), |micros| {
            store.later(micros)
        }),
        Column::constant("changed_at", store.now()),
        Column::constant("open_starts", "1"),
        Column::constant("isolated_starts", "0"),
        Column::constant("attempts", "0"),
        Column::constant("uncounted", "0"),
    ]
}

/// Returns the INSERT of one row per id. An existing row is either skipped or an error, and so does not count as a success.
fn insert(
    store: &SeaOrm,
    table: &Table,
    consumer: &str,
    ids: Vec<Uuid>,
    mut columns: Vec<Column>,
) -> Statement {
    let row_count = ids.len();
    columns.push(Column::new("message_id", Items::Ids(ids)));
    columns.push(Column::new(
        "consumer",
        Items::Texts(vec![consumer.to_owned(); row_count]),
    ));
    let mut statement = store.dialect().insert(table, &columns, row_count);
    if let Some(skip_duplicates) = store.dialect().skip_duplicates() {
        statement.sql.extend([" ", skip_duplicates]);
    }
    statement
}

/// Returns the query that counts those of `ids` that have no cancellation and no letter, and meet `and_further` as `wanted.id`.
fn count_unmarked(
    store: &SeaOrm,
    consumer: &str,
    ids: Vec<Uuid>,
    and_further: &Fragment,
) -> Statement {
    let id_rows = store
        .dialect()
        .parameter_rows("wanted", &[("id", Items::Ids(ids))]);
    let name = store.service.unqualify(consumer).unwrap_or(consumer);
    // Unlike a join, a subquery per row uses the index even in a plan that was made while its table was empty.
    let marks = cancellation::marks(store, name, &sql!("wanted.id"));
    let has_no_letter = letter::is_absent(store, name, &sql!("wanted.id"));
    let sql = sql!(
        "SELECT COUNT(*) AS count FROM {id_rows} WHERE (SELECT 1 FROM {marks} LIMIT 1) IS NULL AND {has_no_letter}{and_further}"
    );
    store.statement(sql)
}

/// Returns the DELETE of those rows of the attempt log whose last start is one of `starts`. A row stays if it says that a
/// handler has ended its transaction, because that message must become a dead letter.
fn clear_attempts(store: &SeaOrm, consumer: &str, ids: &[Uuid], starts: &[Uuid]) -> Statement {
    let ids = Fragment::list(padded(ids));
    let starts = Fragment::list(padded(starts));
    let sql = sql!(
        "DELETE FROM {store.tables().attempt} WHERE message_id IN ({ids}) AND last_start IN ({starts}) \
         AND consumer = ${consumer} \
         AND transaction_ended IS NULL"
    );
    store.statement(sql)
}
