//! One statement for the messages of all handlers that need it at the same time.
//!
//! A handler without a transaction needs four statements per message. Each of them assumes the usual case here: the
//! message is new, and has no copy. If that is wrong for one message, or the statement fails, all callers get `false`.
//! They then run their own statements, which are harmless after these.

use std::time::Duration;

use futures_util::future::join_all;
use outbox_core::error::StoreError;
use sea_orm::{ConnectionTrait, DbBackend, ExecResult, Statement, Value};
use uuid::Uuid;

use crate::{
    db::{
        batches::Batches,
        clock::duration_micros,
        dialect::{Column, Items, binds, literal, padded},
        error::failed,
        rows,
    },
    store::{CoalescingQueue, SeaOrm},
};

/// Rows per statement.
const ROWS: usize = 256;
/// An INSERT of up to so many rows is never split. This covers the default concurrency.
const UNSPLIT: usize = 16;
/// No handler waits for `Clear`, so it can wait for more rows.
const CLEAR_PAUSE: Duration = Duration::from_millis(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// Inserts a start that is exclusive for so long. Rows: the id in the attempt log, and the start.
    Start(Duration),
    /// Checks that the inbox has no row. Rows: message id and fingerprint.
    IsNew,
    /// Inserts an inbox row. Rows: message id and fingerprint.
    Record,
    /// Deletes a row of the attempt log. Rows: as for `Start`.
    Clear,
}

impl SeaOrm {
    /// Returns whether `step` has worked for all `rows`.
    pub(crate) async fn coalesced(
        &self,
        operation: &'static str,
        step: Step,
        consumer: &str,
        rows: impl IntoIterator<Item = (Uuid, Uuid)>,
    ) -> bool {
        let consumer = &self.service.qualify(consumer);
        let queue = self
            .inner
            .coalesced
            .lock()
            .entry(format!("{step:?} {consumer}"))
            .or_insert_with(|| queue(operation, step, consumer))
            .clone();
        // The store owns the queue. If the queue's task owned the store, neither would be dropped.
        let requests: Vec<_> = rows
            .into_iter()
            .map(|row| queue.ask((self.clone(), row)))
            .collect();
        join_all(requests)
            .await
            .into_iter()
            .all(|worked| worked == Some(true))
    }
}

fn queue(operation: &'static str, step: Step, consumer: &str) -> CoalescingQueue {
    let pause = if step == Step::Clear {
        CLEAR_PAUSE
    } else {
        Duration::ZERO
    };
    let consumer = consumer.to_owned();
    Batches::new(ROWS, pause, move |requests: Vec<(SeaOrm, _)>| {
        let consumer = consumer.clone();
        async move {
            let (stores, mut rows): (Vec<_>, Vec<_>) = requests.into_iter().unzip();
            // In ascending order, so that two processes do not deadlock.
            rows.sort_unstable();
            let done = run(&stores[0], operation, step, &consumer, &rows).await;
            vec![done.is_ok_and(|done| done == rows.len() as u64); rows.len()]
        }
    })
}

/// Returns the number of rows for which the step has worked.
async fn run(
    store: &SeaOrm,
    operation: &'static str,
    step: Step,
    consumer: &str,
    mut rows: &[(Uuid, Uuid)],
) -> Result<u64, StoreError> {
    let mut done = 0;
    while !rows.is_empty() {
        let size = match step {
            Step::Start(_) | Step::Record if rows.len() > UNSPLIT => {
                store.dialect().insert_chunk_size(rows.len())
            }
            _ => rows.len(),
        };
        let statement = statement(store, step, consumer, &rows[..size]);
        rows = &rows[size..];
        done += if step == Step::IsNew {
            count(store, operation, statement).await?
        } else {
            write(store, operation, statement).await?.rows_affected()
        };
    }
    Ok(done)
}

async fn count(
    store: &SeaOrm,
    operation: &'static str,
    statement: Statement,
) -> Result<u64, StoreError> {
    let overflow = match statement.db_backend {
        // Without autocommit, a query would leave a transaction open.
        DbBackend::MySql => None,
        _ => store.connections.overflow().await,
    };
    let found = match overflow {
        Some(pool) => {
            store
                .bounded(
                    operation,
                    pool.query_all_raw(store.connections.tagged(statement)),
                )
                .await?
        }
        _ => store.query(operation, statement).await?,
    };
    let counts = rows::read_all(&found, |row| row.get::<u64>("count"));
    Ok(counts
        .map_err(|error| failed(operation, &error))?
        .into_iter()
        .sum())
}

async fn write(
    store: &SeaOrm,
    operation: &'static str,
    statement: Statement,
) -> Result<ExecResult, StoreError> {
    if let Some(pool) = store.connections.overflow().await {
        if statement.db_backend != DbBackend::MySql {
            return store
                .bounded(
                    operation,
                    pool.execute_raw(store.connections.tagged(statement)),
                )
                .await;
        }
        if let Some(sql) = literal::inline(&statement) {
            // The guard of the next handler turns autocommit off again.
            let sql = format!("SET autocommit = 1; {sql}");
            return store
                .bounded(operation, pool.execute_unprepared(&sql))
                .await;
        }
    }
    store.execute(operation, statement).await
}

fn statement(store: &SeaOrm, step: Step, consumer: &str, rows: &[(Uuid, Uuid)]) -> Statement {
    let (dialect, tables) = (store.dialect(), store.tables());
    let (ids, values): (Vec<_>, Vec<_>) = rows.iter().copied().unzip();
    let (table, mut columns) = match step {
        Step::IsNew => {
            // A subquery per row uses the index, even in a plan that was made for an empty inbox.
            let (ids, mut values) = dialect.parameter_rows(&[Items::Ids(ids)]);
            let row = format!(
                "SELECT 1 FROM {} WHERE message_id = r.a AND consumer = ?",
                tables.inbox
            );
            values.push(consumer.into());
            return store.sql(
                &format!("SELECT COUNT(*) AS count FROM {ids} WHERE ({row}) IS NULL"),
                values,
            );
        }
        Step::Clear => {
            let list = binds(padded(&ids).count());
            let sql = format!(
                "DELETE FROM {} WHERE message_id IN ({list}) AND last_start IN ({list}) AND consumer = ? \
                 AND transaction_ended IS NULL",
                tables.attempt
            );
            let lists = padded(&ids)
                .chain(padded(&values))
                .map(|id| Value::from(*id));
            return store.sql(&sql, lists.chain([consumer.into()]).collect());
        }
        Step::Record => (
            &tables.inbox,
            vec![
                Column::new("fingerprint", Items::Ids(values)),
                Column::constant("processed_at", store.now()),
            ],
        ),
        Step::Start(exclusive_for) => (
            &tables.attempt,
            vec![
                Column::new("last_start", Items::Ids(values)),
                Column::with(
                    "exclusive_until",
                    store.later(),
                    Items::Numbers(vec![duration_micros(exclusive_for); rows.len()]),
                ),
                Column::constant("changed_at", store.now()),
                Column::constant("open_starts", "1"),
                Column::constant("isolated_starts", "0"),
                Column::constant("attempts", "0"),
                Column::constant("uncounted", "0"),
            ],
        ),
    };
    columns.push(Column::new("message_id", Items::Ids(ids)));
    columns.push(Column::new(
        "consumer",
        Items::Texts(vec![consumer.to_owned(); rows.len()]),
    ));
    let mut statement = dialect.insert(table, &columns, rows.len());
    if dialect.backend() != DbBackend::MySql {
        statement.sql.push_str(" ON CONFLICT DO NOTHING");
    }
    statement
}
