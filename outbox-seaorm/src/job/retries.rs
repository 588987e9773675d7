//! Ends the delays of retries whose cancellation was requested. Such a message would otherwise keep its key until its
//! next attempt.

use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

use outbox_core::{
    Broker,
    broker::ConsumerSpec,
    error::{BoxError, StoreError},
    store::QueueStore,
};
use uuid::Uuid;

use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, padded, sql},
        id_pages::MAX_IDS,
        index_scan::unindexed,
    },
    dead_letter::replay::delivery,
    outbox::cancellation::{ALL_CONSUMERS, MARK, REPUBLISHED},
    queue::delivery::settle,
    service_record::subscriptions,
};

const REDELIVER: &str = "redeliver cancelled messages";
/// A running attempt can still fail after its mark. By this time, each process has interrupted such an attempt.
const FAILURES_END: Duration = Duration::from_secs(30);

/// A cancellation whose message can be waiting for a retry.
struct RecentMark {
    message_id: Uuid,
    consumer: String,
    cancellation: Uuid,
    is_old: bool,
}

/// A row of the attempt log whose message waits for a retry.
struct DelayedRetry {
    attempt_id: Uuid,
    message_id: Uuid,
    consumer: String,
    receipt: String,
}

/// Only the retries of `consumers` are redelivered. A consumer without an inbox would run such a message again.
pub(crate) async fn redeliver_cancelled(
    store: &SeaOrm,
    broker: &Broker,
    consumers: &[ConsumerSpec],
) -> Result<(), BoxError> {
    let table = &store.tables().job;
    let is_own = store.service.owns("service");
    let is_pending = sql!("{is_own} AND kind = '{MARK}' AND is_delivered = 0");
    let is_old = sql!("changed_at < {store.ago(FAILURES_END)}");
    let mut recent = 0_i64;
    loop {
        let select = sql!(
            "SELECT message_id, consumer, attempt_id, CASE WHEN {is_old} THEN 1 ELSE 0 END AS is_old FROM {table} WHERE {is_pending} \
             ORDER BY changed_at LIMIT {MAX_IDS} OFFSET ${recent}"
        );
        let page = store.fetch(REDELIVER, store.statement(select), |row| {
            Ok(RecentMark {
                message_id: row.get("message_id")?,
                consumer: row.get("consumer")?,
                cancellation: row.get("attempt_id")?,
                is_old: row.get("is_old")?,
            })
        });
        let page = page.await?;
        if page.is_empty() {
            return Ok(());
        }
        // The runtime of such a retry's consumer can be down now, and needs the mark when it returns.
        let mut of_other_runtimes = HashSet::new();
        for retry in delayed_retries(store, &page).await? {
            let name = store.service.unqualify(&retry.consumer);
            if consumers.iter().any(|spec| name == Some(&spec.name)) {
                redeliver(store, broker, &retry).await?;
            } else {
                of_other_runtimes.insert(retry.message_id);
            }
        }
        let old = Vec::from_iter(
            page.iter()
                .filter(|mark| mark.is_old && !of_other_runtimes.contains(&mark.message_id))
                .map(|mark| mark.message_id),
        );
        if !old.is_empty() {
            let is_finished = unindexed(&sql!("{is_pending} AND {is_old}"));
            let update = sql!(
                "UPDATE {table} SET is_delivered = 1 WHERE message_id IN ({Fragment::list(padded(&old))}) AND {is_finished}"
            );
            store.execute(REDELIVER, store.statement(update)).await?;
        }
        if page.len() < MAX_IDS {
            return Ok(());
        }
        recent += (page.len() - old.len()) as i64;
    }
}

async fn delayed_retries(
    store: &SeaOrm,
    marks: &[RecentMark],
) -> Result<Vec<DelayedRetry>, StoreError> {
    let ids = Vec::from_iter(marks.iter().map(|mark| mark.message_id));
    let select = sql!(
        "SELECT message_id, event_id, consumer, receipt FROM {store.tables().attempt} \
         WHERE event_id IN ({Fragment::list(padded(&ids))}) AND receipt IS NOT NULL AND next_attempt_at > {store.now()}"
    );
    let retries = store.fetch(REDELIVER, store.statement(select), |row| {
        Ok(DelayedRetry {
            attempt_id: row.get("message_id")?,
            message_id: row.get("event_id")?,
            consumer: row.get("consumer")?,
            receipt: row.get("receipt")?,
        })
    });
    let mut retries = retries.await?;
    let followed = followed_cancellations(store, &retries).await?;
    let all_consumers = store.service.qualify(ALL_CONSUMERS);
    let recorded = subscriptions::read(store).await?;
    retries.retain(|retry| {
        let inboxes =
            recorded.inboxes(store.service.unqualify(&retry.consumer).unwrap_or_default());
        let is_own = |mark: &RecentMark| {
            store
                .service
                .unqualify(&mark.consumer)
                .is_some_and(|inbox| inboxes.contains(&inbox))
        };
        let applies = |mark: &RecentMark| {
            let seen = followed.get(&retry.attempt_id);
            mark.message_id == retry.message_id
                && seen.is_none_or(|seen| mark.cancellation > *seen)
                && (mark.consumer == all_consumers || is_own(mark))
        };
        marks.iter().any(applies)
    });
    Ok(retries)
}

/// Returns the cancellation after which a message of `retries` was published or restored, by the message's id in the attempt log.
async fn followed_cancellations(
    store: &SeaOrm,
    retries: &[DelayedRetry],
) -> Result<HashMap<Uuid, Uuid>, StoreError> {
    if retries.is_empty() {
        return Ok(HashMap::new());
    }
    let ids = Fragment::list(padded(retries).map(|retry| retry.message_id));
    let is_followed = unindexed(&sql!(
        "kind IN ('{REPUBLISHED}', '{MARK}') AND owner IS NOT NULL"
    ));
    let select = sql!(
        "SELECT owner, attempt_id FROM {store.tables().job} WHERE message_id IN ({ids}) AND {is_followed} ORDER BY attempt_id"
    );
    let rows = store.fetch(REDELIVER, store.statement(select), |row| {
        Ok((row.get("owner")?, row.get("attempt_id")?))
    });
    Ok(rows.await?.into_iter().collect())
}

async fn redeliver(store: &SeaOrm, broker: &Broker, retry: &DelayedRetry) -> Result<(), BoxError> {
    // Without the request, the pacing of retries could delay the message again.
    let request = sql!(
        "UPDATE {store.tables().attempt} SET request = 'retry' WHERE message_id = ${retry.attempt_id} AND consumer = ${retry.consumer}"
    );
    store.execute(REDELIVER, store.statement(request)).await?;
    let receipt = &retry.receipt;
    let is_in_database =
        settle::redeliver(store, receipt).await? || delivery::redeliver(store, receipt).await?;
    if !is_in_database && let Some(direct) = store.direct_broker(broker).await? {
        direct.redeliver(receipt).await?;
    }
    Ok(())
}
