//! Deletes the checkpoints and the cancellations that no message needs any more.

use std::time::Duration;

use outbox_core::{
    Broker,
    error::{BoxError, StoreError},
    store::QueueStore,
};
use uuid::Uuid;

use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, padded, sql},
        id_pages::{LastPage, MAX_IDS, delete_in_pages},
        index_scan::unindexed,
    },
    inbox::checkpoint::CHECKPOINT,
    outbox::cancellation::{MARK, REPUBLISHED, TIMER},
    queue::stream::unread,
};

const PRUNE: &str = "prune checkpoints and cancellations";
/// The largest expected difference between the clocks of broker and database.
const CLOCK_SKEW: Duration = Duration::from_mins(10);

pub(crate) async fn prune(
    store: &SeaOrm,
    broker: &Broker,
    retention: Duration,
) -> Result<(), BoxError> {
    let tables = store.tables();
    let job = &tables.job;
    // A discarded letter can be restored, and its job must then continue at its checkpoint. The inbox row can belong to
    // another publisher's message with the same id, so a job that the attempt log has keeps its checkpoint, too.
    let is_finished = sql!(
        "kind = '{CHECKPOINT}' \
         AND (SELECT 1 FROM {tables.inbox} AS handled \
           WHERE handled.message_id = {job}.message_id AND handled.consumer = {job}.consumer) IS NOT NULL \
         AND (SELECT 1 FROM {tables.attempt} AS unfinished \
           WHERE unfinished.message_id = {job}.attempt_id AND unfinished.consumer = {job}.consumer) IS NULL \
         AND (SELECT 1 FROM {tables.dead_letter} AS letter \
           WHERE letter.message_id = {job}.message_id AND letter.consumer = {job}.consumer LIMIT 1) IS NULL"
    );
    let delete = sql!("DELETE FROM {job}");
    change_all(store, &delete, &is_finished).await?;

    // A dead letter needs its mark when it is replayed.
    let is_older_than = |age| {
        sql!(
            "kind IN ('{MARK}', '{TIMER}', '{REPUBLISHED}') AND is_delivered IN (0, 1) AND changed_at < {store.ago(age)} \
             AND COALESCE(message_due_at, changed_at) < {store.ago(age)} \
             AND (SELECT 1 FROM {tables.dead_letter} AS letter WHERE letter.message_id = {job}.message_id LIMIT 1) IS NULL"
        )
    };
    let expired = store.statement(first_page(store, &is_older_than(retention)));
    if store.query(PRUNE, expired).await?.is_empty() {
        return Ok(());
    }
    // An operator can have postponed the message, or the relay holds it. The retention then begins again.
    let is_held = sql!(
        "(SELECT 1 FROM {tables.held} AS held WHERE held.message_id = {job}.message_id AND held.reason <> 'discarded' LIMIT 1) IS NOT NULL"
    );
    let is_awaited = sql!("{is_older_than(retention)} AND {is_held}");
    change_all(
        store,
        &sql!("UPDATE {job} SET message_due_at = {store.now()}"),
        &is_awaited,
    )
    .await?;

    // A message that still waits needs its mark, also in a consumer of another runtime.
    let backlogs = match store.known_consumers(broker).await {
        Ok(backlogs) => backlogs,
        // An error would also stop the pruning of the inbox, which needs only the backlogs of this runtime.
        Err(error) => {
            tracing::debug!(%error, "old cancellations stay until the backlogs are known");
            return Ok(());
        }
    };
    // So does an event that waits for its first consumer.
    let unread = unread::subjects(store, &[]).await?;
    let waited = backlogs.iter().filter_map(|backlog| backlog.oldest);
    let waited = waited.chain(unread.iter().map(|subject| subject.age)).max();
    let age = retention.max(waited.unwrap_or_default() + CLOCK_SKEW);
    Ok(change_all(store, &delete, &is_older_than(age)).await?)
}

fn first_page(store: &SeaOrm, condition: &Fragment) -> Fragment {
    let is_own = store.service.owns("service");
    sql!(
        "SELECT message_id AS id FROM {store.tables().job} WHERE {is_own} AND {condition} LIMIT {MAX_IDS}"
    )
}

/// Runs `change` for the service's rows that meet `condition`, after which they no longer meet it. They are read without locks, so
/// that MySQL locks no running job.
async fn change_all(
    store: &SeaOrm,
    change: &Fragment,
    condition: &Fragment,
) -> Result<(), StoreError> {
    let is_own = store.service.owns("service");
    let still_applies = unindexed(&sql!("{is_own} AND {condition}"));
    let select = |_| first_page(store, condition);
    let delete = |_, ids: &[Uuid]| {
        sql!("{change} WHERE message_id IN ({Fragment::list(padded(ids))}) AND {still_applies}")
    };
    delete_in_pages(store, PRUNE, LastPage::NotFull, select, delete)
        .await
        .map(drop)
}
