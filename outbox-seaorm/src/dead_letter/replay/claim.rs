//! Claims the replays that are due. A claim moves the due time by the ack wait.

use std::time::Duration;

use outbox_core::{
    broker::{ConsumerSpec, Delivered},
    error::StoreError,
};

use super::delivery::ReplayDelivery;
use crate::{
    SeaOrm,
    db::{Db, clock::duration_micros, rows::signed, system_transaction::SystemTransaction},
    queue::{message, replays},
};

const CLAIM: &str = "fetch replayed dead letters";

/// The condition for a letter whose replay is due.
pub(super) fn is_due(db: &Db) -> String {
    format!("paced_by = 0 AND replay_at <= {}", db.statement_time())
}

/// Claims up to `demand` letters.
pub(super) async fn claim(
    store: &SeaOrm,
    spec: &ConsumerSpec,
    demand: usize,
) -> Result<Vec<Delivered>, StoreError> {
    let (table, consumer) = (
        &store.tables().dead_letter,
        store.service.qualify(&spec.name),
    );
    let in_flight = store.inner.in_flight.clone();
    let tx = SystemTransaction::begin_volatile(store, CLAIM).await?;
    let is_due = is_due(store);
    let select = format!(
        "SELECT {}, {}, replay_deliveries FROM {table} WHERE consumer = ? AND {is_due} ORDER BY replay_at, number LIMIT ?",
        message::columns(store),
        replays::COLUMNS
    );
    let due = tx.fetch(
        store.sql(&select, vec![consumer.into(), signed(demand as u64)]),
        |row| {
            Ok((
                replays::replayed(row)?,
                row.get::<u64>("replay_deliveries")?,
                message::read(row)?,
            ))
        },
    );
    let mut due = due.await?;
    // All processes lock in the same order.
    due.sort_by_key(|(replay, ..)| replay.number);
    let update = format!(
        "UPDATE {table} SET replay_deliveries = replay_deliveries + 1, replay_at = {} WHERE number = ? AND replays = ? AND replay_deliveries = ? AND {is_due}",
        store.later()
    );
    let mut claimed = Vec::new();
    for (replay, before, stored) in due {
        let values = vec![
            duration_micros(spec.ack_wait).into(),
            signed(replay.number),
            signed(replay.count.into()),
            signed(before),
        ];
        if tx.execute(store.sql(&update, values)).await? > 0 {
            claimed.push(Delivered {
                message: stored.message,
                origin: stored.origin,
                deliveries: before + 1,
                replay: Some(replay),
                handle: Box::new(ReplayDelivery {
                    store: store.clone(),
                    consumer: spec.name.clone(),
                    replay,
                    ack_wait: spec.ack_wait,
                    _in_flight: in_flight.clone(),
                }),
            });
        }
    }
    tx.commit().await.map(|()| claimed)
}

/// Whether a letter of the consumer is due, and the time until the next one that is not.
pub(super) async fn look(
    store: &SeaOrm,
    consumer: &str,
) -> Result<(bool, Option<Duration>), StoreError> {
    let first = format!(
        "SELECT -{} FROM {} WHERE paced_by = 0 AND consumer = ?",
        store.age("MIN(replay_at)"),
        store.tables().dead_letter
    );
    let sql = format!(
        "SELECT ({first}) AS first_in, ({first} AND replay_at > {}) AS next_in",
        store.statement_time()
    );
    let found = store.fetch_one(CLAIM, store.sql(&sql, vec![consumer.into(); 2]), |row| {
        Ok((
            row.get::<Option<Duration>>("first_in")? == Some(Duration::ZERO),
            row.get("next_in")?,
        ))
    });
    Ok(found.await?.unwrap_or_default())
}
