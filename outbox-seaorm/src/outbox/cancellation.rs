//! Writes and finds cancellations, which are rows of `outbox_job`.
//!
//! | `kind` | the row says |
//! |---|---|
//! | `mark` | the consumer must cancel the message. `is_delivered` is set when no retry of the message can still be waiting. After a restore, `owner` is the id of the restored copy in the attempt log |
//! | `timer` | the message was a timer, and was cancelled before its time. Only the message's status reads this |
//! | `republished` | a message with this id was published after the cancellation. `owner` is its id in the attempt log |
//!
//! `attempt_id` is the id of the cancellation. Each cancellation of a message id has a higher one than the last, and release 0.1 has
//! written nil. A message names the latest cancellation that its publisher has seen, and only later ones hit it. So a
//! cancellation hits the same messages, whenever they arrive.
//!
//! A cancellation with a `job_tenant` hits no message of another tenant. One without gets the tenant of the first message that
//! it hits. A mark is kept for the retention after its `message_due_at`, if its message was still on its way.
//!
//! `consumer` is `service.*` if the row concerns all consumers of the service, as each row of the application does.
//! A handler's transaction takes no lock on these rows, so a cancellation never waits for a handler.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use outbox_core::{
    error::StoreError,
    store::{Cancellation, MessageKey, OutboxRecord, OutboxRow, SqlStatement},
    wire::{self, AFTER_CANCELLATION},
};
use sea_orm::Statement;
use uuid::Uuid;

use super::caller_transaction::CallerTransaction;
use crate::db::{
    Db,
    dialect::{Column, Fragment, Items, SqlPiece, exported, literal, padded, sql},
    index_scan::unindexed,
    rows::SqlRow,
    tables::Table,
    tenant,
};

pub(crate) use crate::state::job_usage::MARK;

pub(crate) const TIMER: &str = "timer";
pub(crate) const REPUBLISHED: &str = "republished";
/// The kinds of the rows that are cancellations.
const CANCELLATIONS: &[&str] = &[MARK, TIMER];
/// The name that stands for all consumers of a service. No consumer can have it.
pub(crate) const ALL_CONSUMERS: &str = "*";
/// The columns of the primary key.
pub(crate) const KEY: &str = "message_id, consumer, kind, attempt_id";

/// Whether this process has cancelled a message, so that one of its open transactions can have a cancellation.
static HAS_CANCELLED: AtomicBool = AtomicBool::new(false);

/// Records the `result` of the application's cancellation of the message `id`.
pub(super) async fn record(
    tx: CallerTransaction<'_>,
    id: Uuid,
    result: Cancellation,
    tenant: Option<Uuid>,
) -> Result<(), StoreError> {
    let kind = if result.is_cancelled() { TIMER } else { MARK };
    HAS_CANCELLED.store(true, Relaxed);
    // The clock of the last cancellation's host can be ahead. The time keeps the order after old rows are pruned.
    let lowest = latest(tx, id, None, CANCELLATIONS)
        .await?
        .map(next)
        .unwrap_or_default();
    let mut columns = columns(
        tx.store,
        ALL_CONSUMERS,
        &[id],
        kind,
        lowest.max(Uuid::now_v7()),
        tenant,
    );
    if kind == MARK
        && let Some(due) = due_time(tx, id).await?
    {
        columns.push(Column::around(
            "message_due_at",
            Items::Numbers(vec![due]),
            |micros| tx.store.time_of(micros),
        ));
    }
    insert(tx, &columns).await
}

/// Returns the time in microseconds for which another service of the database has scheduled the message `id`.
async fn due_time(tx: CallerTransaction<'_>, id: Uuid) -> Result<Option<i64>, StoreError> {
    let store = tx.store;
    let due = store.micros("due_at");
    let select = store.statement(sql!("SELECT {due} AS due FROM {store.tables().held} WHERE message_id = ${id} AND reason = 'scheduled'"));
    Ok(tx
        .fetch(select, |row| row.get::<Option<i64>>("due"))
        .await?
        .into_iter()
        .flatten()
        .max())
}

/// Returns the UPDATE that gives the marks without a tenant to the tenant of `message`, the first message that they hit.
pub(crate) fn bind_to_tenant(store: &Db, consumer: &str, message: MessageKey) -> Option<Statement> {
    let tenant = message.tenant()?;
    let [own, all] = [consumer, ALL_CONSUMERS].map(|name| store.service.qualify(name));
    Some(store.statement(sql!(
        "UPDATE {store.tables().job} SET job_tenant = ${tenant} WHERE message_id = ${message.id()} AND consumer IN (${own}, ${all}) \
         AND kind = '{MARK}' AND job_tenant IS NULL"
    )))
}

const fn next(cancellation: Uuid) -> Uuid {
    Uuid::from_u128(cancellation.as_u128().saturating_add(1))
}

/// Returns the INSERT of a mark that hits `message` in `consumer`, and no later message with its id. Returns `None` if the
/// message follows no cancellation, because its copies then take over no inbox row.
pub(crate) fn mark_exactly(store: &Db, consumer: &str, message: MessageKey) -> Option<Statement> {
    let mark = next(message.after_cancellation()?);
    Some(store.statement(sql!(
        "INSERT INTO {store.tables().job} ({KEY}, job_tenant, service, changed_at) \
         SELECT ${message.id()}, ${store.service.qualify(consumer)}, '{MARK}', ${mark}, ${message.tenant()}, {store.service.literal()}, {store.now()}\
         {store.dialect().dummy_table()} WHERE NOT EXISTS ({hit_query(store, consumer, message)})"
    )))
}

/// Returns the latest cancellation of the id of `message`, and records that the message follows it.
pub(super) async fn follow(
    tx: CallerTransaction<'_>,
    message: MessageKey,
) -> Result<Option<Uuid>, StoreError> {
    let Some(latest) = latest(tx, message.id(), message.tenant(), CANCELLATIONS).await? else {
        return Ok(None);
    };
    let mut columns = columns(
        tx.store,
        ALL_CONSUMERS,
        &[message.id()],
        REPUBLISHED,
        latest,
        message.tenant(),
    );
    let in_attempt_log = message.after(latest).id_in_source();
    columns.push(Column::new("owner", Items::Ids(vec![in_attempt_log])));
    insert(tx, &columns).await.map(|()| Some(latest))
}

/// Returns whether the latest message with the id of `record` has a cancellation, which can have been too late.
pub(super) async fn is_requested(
    tx: CallerTransaction<'_>,
    record: &OutboxRecord,
) -> Result<bool, StoreError> {
    let id = record.id;
    let tenant = tenant_of(record);
    let cancellation = latest(tx, id, tenant, CANCELLATIONS).await?;
    Ok(cancellation.is_some() && cancellation > latest(tx, id, tenant, &[REPUBLISHED]).await?)
}

fn tenant_of(record: &OutboxRecord) -> Option<Uuid> {
    record.tenant().as_deref().map(outbox_core::tenant::id)
}

/// Returns the INSERT of `record` for another library. The statement itself finds the cancellation that the event follows.
pub(super) fn following_statement(
    store: &Db,
    table: &Table,
    mut columns: Vec<Column>,
    record: &OutboxRecord,
) -> SqlStatement {
    let backend = store.dialect().backend();
    let query = |line: &Fragment, id: &Fragment| {
        latest_query(store, line, id, tenant_of(record), CANCELLATIONS)
    };
    let header = (AFTER_CANCELLATION, "attempt_id");
    let append = || exported::append_header(backend, &mut columns, header, query);
    let position = record.has_given_id.then(append).flatten();
    let mut statement = exported::statement(store.dialect().insert(table, &columns, 1));
    if let Some(position) = position {
        exported::bind_id(backend, &mut statement, position, record.id);
    }
    statement
}

/// Returns the latest cancellation in the service's rows of these `kinds` for the message `id`, also if `tx` has written it.
async fn latest(
    tx: CallerTransaction<'_>,
    id: Uuid,
    tenant: Option<Uuid>,
    kinds: &[&'static str],
) -> Result<Option<Uuid>, StoreError> {
    let store = tx.store;
    let select = || {
        store.statement(latest_query(
            store,
            "attempt_id",
            &sql!("${id}"),
            tenant,
            kinds,
        ))
    };
    let read = |row: SqlRow<'_>| row.get::<Uuid>("attempt_id");
    // On MySQL, a query would fix the snapshot of the application's transaction, or miss a cancellation that is newer than
    // that snapshot. So another connection reads, unless the application shares its pool.
    let reads_beside = store.dialect().reads_old_snapshot() && !store.connections.shared();
    let mut found = Vec::new();
    if reads_beside {
        found = store.fetch(tx.operation, select(), read).await?;
    }
    if !reads_beside || HAS_CANCELLED.load(Relaxed) {
        found.extend(tx.fetch(select(), read).await?);
    }
    Ok(found.into_iter().max())
}

/// Returns the query for the `expression` of the latest cancellation of a message. `id` is the SQL of the message's id.
fn latest_query(
    store: &Db,
    expression: impl SqlPiece,
    id: &Fragment,
    tenant: Option<Uuid>,
    kinds: &[&'static str],
) -> Fragment {
    let kinds = Fragment::join(kinds, "', '");
    let is_own = store.service.owns("service");
    let and_own = tenant::and_fits_literal(store.dialect().backend(), "job_tenant", tenant);
    let is_cancellation = unindexed(&sql!("{is_own} AND kind IN ('{kinds}'){and_own}"));
    sql!(
        "SELECT {expression} FROM {store.tables().job} WHERE message_id = {id} AND {is_cancellation} \
         ORDER BY attempt_id DESC LIMIT 1"
    )
}

async fn insert(tx: CallerTransaction<'_>, columns: &[Column]) -> Result<(), StoreError> {
    let store = tx.store;
    tx.check_open().await?;
    let insert = store.dialect().insert(&store.tables().job, columns, 1);
    tx.insert_new(insert).await.map(drop)
}

/// Returns the INSERT of an operator's cancellation, with one row per id.
pub(crate) fn insert_all(
    store: &Db,
    consumer: &str,
    ids: &[Uuid],
    kind: &'static str,
    tenant: Option<Uuid>,
) -> Statement {
    let columns = columns(store, consumer, ids, kind, Uuid::now_v7(), tenant);
    store
        .dialect()
        .insert(&store.tables().job, &columns, ids.len())
}

fn columns(
    store: &Db,
    consumer: &str,
    ids: &[Uuid],
    kind: &'static str,
    cancellation: Uuid,
    tenant: Option<Uuid>,
) -> Vec<Column> {
    let consumers = vec![store.service.qualify(consumer); ids.len()];
    let mut columns = vec![
        Column::new("message_id", Items::Ids(ids.to_vec())),
        Column::new("consumer", Items::Texts(consumers)),
        Column::constant("kind", sql!("'{kind}'")),
        Column::new("attempt_id", Items::Ids(vec![cancellation; ids.len()])),
        Column::constant("service", store.service.literal()),
        Column::constant("changed_at", store.now()),
    ];
    columns.extend(tenant::column(
        store.dialect().backend(),
        "job_tenant",
        ids.iter().map(|_| tenant),
    ));
    columns
}

/// Deletes the record that the timer `row` was cancelled, unless a later message with its id follows that record.
pub(crate) async fn forget_timer(store: &Db, row: &OutboxRow) -> Result<(), StoreError> {
    const FORGET: &str = "restore a cancelled timer";
    let tenant = wire::stated_tenant_of_row(&row.headers)
        .as_deref()
        .map(outbox_core::tenant::id);
    let latest = async |kind| {
        let select = latest_query(store, "attempt_id", &sql!("${row.id}"), tenant, &[kind]);
        store
            .fetch_one(FORGET, store.statement(select), |row| {
                row.get::<Uuid>("attempt_id")
            })
            .await
    };
    let cancellation = latest(TIMER).await?;
    if cancellation > latest(REPUBLISHED).await? {
        let delete = sql!(
            "DELETE FROM {store.tables().job} WHERE message_id = ${row.id} AND consumer = ${store.service.qualify(ALL_CONSUMERS)} \
             AND kind = '{TIMER}' AND attempt_id = ${cancellation}"
        );
        store.execute(FORGET, store.statement(delete)).await?;
    }
    Ok(())
}

/// Returns the condition for the marks that operators have written for `message` in one consumer.
fn is_operators_mark(store: &Db, consumer: &str, message: MessageKey) -> Fragment {
    let and_own = tenant::and_fits("job_tenant", message.tenant());
    let is_own_mark = unindexed(&sql!(
        "consumer = ${store.service.qualify(consumer)} AND kind = '{MARK}'"
    ));
    sql!("message_id = ${message.id()} AND {is_own_mark}{and_own}")
}

/// Returns the latest of the cancellations that operators have written for `message` in one consumer.
pub(crate) async fn latest_of_operators(
    store: &Db,
    consumer: &str,
    message: MessageKey,
) -> Result<Option<Uuid>, StoreError> {
    let select = sql!(
        "SELECT attempt_id FROM {store.tables().job} WHERE {is_operators_mark(store, consumer, message)} ORDER BY attempt_id DESC LIMIT 1"
    );
    store
        .fetch_one(
            "restore a cancelled message",
            store.statement(select),
            |row| row.get("attempt_id"),
        )
        .await
}

/// Returns the UPDATE that records that `restored` follows the operators' marks. They still hit its original.
pub(crate) fn record_restore(store: &Db, consumer: &str, restored: MessageKey) -> Statement {
    store.statement(sql!(
        "UPDATE {store.tables().job} SET owner = ${restored.id_in_source()} \
         WHERE {is_operators_mark(store, consumer, restored)} AND attempt_id <= ${restored.after_cancellation()}"
    ))
}

/// Returns the DELETE of the marks that operators have written for one consumer.
pub(crate) fn unmark(store: &Db, consumer: &str, ids: &[Uuid], tenant: Option<Uuid>) -> Statement {
    let and_own = tenant::and_fits("job_tenant", tenant);
    let table = &store.tables().job;
    let is_own_mark = unindexed(&sql!(
        "consumer = ${store.service.qualify(consumer)} AND kind = '{MARK}'"
    ));
    store.statement(sql!(
        "DELETE FROM {table} WHERE message_id IN ({Fragment::list(padded(ids))}) AND {is_own_mark}{and_own}"
    ))
}

/// Returns the SQL after `FROM` for the marks of `consumer` whose `message_id` is in the SQL list `ids`. A mark
/// applies only if it [hits](MessageKey::is_hit_by) the message.
pub(crate) fn marks(store: &Db, consumer: &str, ids: &Fragment) -> Fragment {
    let backend = store.dialect().backend();
    let [own, all] =
        [consumer, ALL_CONSUMERS].map(|name| literal::text(backend, &store.service.qualify(name)));
    sql!(
        "{store.tables().job} WHERE message_id IN ({ids}) AND consumer IN ({own}, {all}) AND kind = '{MARK}'"
    )
}

/// Returns a query that has a row if a mark hits `message`.
pub(crate) fn hit_query(store: &Db, consumer: &str, message: MessageKey) -> Fragment {
    let marks = marks(store, consumer, &sql!("${message.id()}"));
    let and_own = tenant::and_fits("job_tenant", message.tenant());
    let marks = sql!("{marks}{and_own}");
    match message.after_cancellation() {
        Some(seen) => sql!("SELECT 1 FROM {marks} AND attempt_id > ${seen}"),
        None => sql!("SELECT 1 FROM {marks}"),
    }
}
