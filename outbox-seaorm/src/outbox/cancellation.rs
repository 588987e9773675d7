//! Writes and finds cancellations, which are rows of `outbox_job`.
//!
//! | `kind` | the row says |
//! |---|---|
//! | `mark` | the consumer must cancel the message. `is_delivered` is set when no retry of the message can still be waiting |
//! | `timer` | the message was a timer, and was cancelled before its time. Only the message's status reads this |
//!
//! `consumer` is `service.*` if the row concerns all consumers of the service, as each row of the application does.
//! Consumers only read these rows, and take no
//! lock. So a cancellation never waits for a handler.

use outbox_core::{error::StoreError, store::Cancellation};
use sea_orm::Statement;
use uuid::Uuid;

use super::caller_transaction::CallerTransaction;
use crate::db::{
    Db,
    dialect::{Column, Fragment, Items, literal, padded, sql},
    index_scan::unindexed,
};

pub(crate) use crate::state::job_usage::MARK;

pub(crate) const TIMER: &str = "timer";
/// The name that stands for all consumers of a service. No consumer can have it.
pub(crate) const ALL_CONSUMERS: &str = "*";
/// The columns of the primary key.
pub(crate) const KEY: &str = "message_id, consumer, kind, attempt_id";

/// Records the `result` of the application's cancellation of the message `id`.
pub(super) async fn record(
    tx: CallerTransaction<'_>,
    id: Uuid,
    result: Cancellation,
) -> Result<(), StoreError> {
    let kind = if result.is_cancelled() { TIMER } else { MARK };
    tx.check_open().await?;
    tx.insert_new(insert_all(tx.store, ALL_CONSUMERS, &[id], kind))
        .await
        .map(drop)
}

/// Returns the INSERT of one row per id.
pub(crate) fn insert_all(store: &Db, consumer: &str, ids: &[Uuid], kind: &str) -> Statement {
    let consumers = vec![store.service.qualify(consumer); ids.len()];
    let columns = [
        Column::new("message_id", Items::Ids(ids.to_vec())),
        Column::new("consumer", Items::Texts(consumers)),
        Column::constant("kind", format!("'{kind}'")),
        Column::new("attempt_id", Items::Ids(vec![Uuid::nil(); ids.len()])),
        Column::constant("service", store.service.literal()),
        Column::constant("changed_at", store.now()),
    ];
    store
        .dialect()
        .insert(&store.tables().job, &columns, ids.len())
}

/// Returns the DELETE of the marks that operators have written for one consumer.
pub(crate) fn unmark(store: &Db, consumer: &str, ids: &[Uuid]) -> Statement {
    let table = &store.tables().job;
    let is_own_mark = unindexed(&sql!(
        "consumer = ${store.service.qualify(consumer)} AND kind = '{MARK}'"
    ));
    store.statement(sql!(
        "DELETE FROM {table} WHERE message_id IN ({Fragment::list(padded(ids))}) AND {is_own_mark}"
    ))
}

/// Returns the SQL after `FROM` for the marks of `consumer` whose `message_id` is in the SQL list `ids`.
pub(crate) fn marks(store: &Db, consumer: &str, ids: &Fragment) -> Fragment {
    let backend = store.dialect().backend();
    let [own, all] =
        [consumer, ALL_CONSUMERS].map(|name| literal::text(backend, &store.service.qualify(name)));
    sql!(
        "{store.tables().job} WHERE message_id IN ({ids}) AND consumer IN ({own}, {all}) AND kind = '{MARK}'"
    )
}

/// Returns the query for the column `message_id` of those of `ids` that have a mark.
pub(crate) fn marked_ids(store: &Db, consumer: &str, ids: &[Uuid]) -> Fragment {
    let ids = Fragment::list(padded(ids));
    sql!("SELECT message_id FROM {marks(store, consumer, &ids)}")
}

/// Returns a query without parameters that has a row if one of `ids` has a mark. Such a query can share a round trip.
pub(crate) fn literal_query(store: &Db, consumer: &str, ids: impl Iterator<Item = Uuid>) -> String {
    let backend = store.dialect().backend();
    let ids = Vec::from_iter(ids.map(|id| literal::id(backend, id))).join(", ");
    let marks = marks(store, consumer, &sql!("{ids}"));
    format!("SELECT 1 FROM {}", marks.sql)
}
