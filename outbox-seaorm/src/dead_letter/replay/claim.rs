//! Claims the due replays of a consumer without order.
//!
//! To claim a letter, a process postpones its `replay_at` by the ack wait, which is the time that the consumer has to
//! settle a delivery. No other process takes the letter meanwhile. If the process crashes, the letter is due again.

use std::time::Duration;

use outbox_core::{
    broker::{ConsumerSpec, Delivered, Replayed},
    error::StoreError,
};

use super::{delivery::ReplayDelivery, handled::HandledReplays};
use crate::{
    SeaOrm,
    db::{
        Db,
        dialect::{Fragment, padded, sql},
        index_scan::unindexed,
        page,
        system_transaction::SystemTransaction,
    },
    queue::{message, replays},
    state::stored::StoredMessage,
};

const CLAIM: &str = "fetch replayed dead letters";

/// Returns the SQL condition for a letter whose replay is due.
pub(super) fn is_due(db: &Db) -> Fragment {
    sql!("paced_by = 0 AND replay_at <= {db.statement_time()}")
}

/// Returns the SQL after `FROM` for the due letters of `consumer`, in the order of their replays.
pub(super) fn due_letters(db: &Db, consumer: &str) -> Fragment {
    sql!(
        "{db.tables().dead_letter} WHERE consumer = ${consumer} AND {is_due(db)} ORDER BY replay_at, number"
    )
}

/// A due letter as a query has read it, without a lock.
struct ClaimCandidate {
    replay: Replayed,
    /// The number of earlier deliveries of this replay.
    deliveries: u64,
    stored: StoredMessage,
}

/// Claims up to `demand` letters. A letter that another process claims first is skipped.
pub(super) async fn claim(
    store: &SeaOrm,
    spec: &ConsumerSpec,
    demand: usize,
    handled: &HandledReplays,
) -> Result<Vec<Delivered>, StoreError> {
    let consumer = store.service.qualify(&spec.name);
    let in_flight = store.inner.in_flight.clone();
    let letters = due_letters(store, &consumer);
    let limit = page::limit(store, CLAIM, &letters, demand).await?;
    let select = sql!(
        "SELECT {message::columns(store)}, {replays::COLUMNS}, replay_deliveries FROM {letters} LIMIT ${limit as u64}"
    );
    let due = store.fetch(CLAIM, store.statement(select), |row| {
        Ok(ClaimCandidate {
            replay: replays::replayed(row)?,
            deliveries: row.get("replay_deliveries")?,
            stored: message::read(row)?,
        })
    });
    let mut due = due.await?;
    due.sort_by_key(|candidate| candidate.replay.number);
    let claimed = take(store, due, spec.ack_wait).await?;
    let deliver = |ClaimCandidate {
                       replay,
                       deliveries,
                       stored,
                   }| Delivered {
        message: stored.message,
        origin: stored.origin,
        deliveries: deliveries + 1,
        replay: Some(replay),
        handle: Box::new(ReplayDelivery {
            store: store.clone(),
            consumer: spec.name.clone(),
            replay,
            ack_wait: spec.ack_wait,
            handled: handled.clone(),
            _in_flight: in_flight.clone(),
        }),
    };
    Ok(claimed.into_iter().map(deliver).collect())
}

/// Postpones those of the `due` letters that have not changed since they were read, and returns them.
async fn take(
    store: &SeaOrm,
    mut due: Vec<ClaimCandidate>,
    ack_wait: Duration,
) -> Result<Vec<ClaimCandidate>, StoreError> {
    if due.is_empty() {
        return Ok(due);
    }
    let table = &store.tables().dead_letter;
    let among = |letters: &[ClaimCandidate]| {
        let numbers = Vec::from_iter(letters.iter().map(|letter| letter.replay.number));
        sql!("number IN ({Fragment::list(padded(&numbers))})")
    };
    let tx = SystemTransaction::begin_volatile(store, CLAIM).await?;
    // All processes lock the rows in the same order, which prevents deadlocks.
    let is_due = unindexed(&sql!("{is_due(store)}"));
    let select = sql!(
        "SELECT number, replays, replay_deliveries FROM {table} WHERE {among(&due)} AND {is_due} ORDER BY number{store.dialect().for_update()}"
    );
    let locked = tx.fetch(store.statement(select), |row| {
        Ok((
            row.get::<u64>("number")?,
            row.get::<u32>("replays")?,
            row.get::<u64>("replay_deliveries")?,
        ))
    });
    let locked = locked.await?;
    due.retain(|letter| {
        locked.contains(&(letter.replay.number, letter.replay.count, letter.deliveries))
    });
    if !due.is_empty() {
        let update = sql!(
            "UPDATE {table} SET replay_deliveries = replay_deliveries + 1, replay_at = {store.after(ack_wait)} WHERE {among(&due)}"
        );
        tx.execute(store.statement(update)).await?;
    }
    tx.commit().await.map(|()| due)
}

/// The due times of a consumer's replays.
#[derive(Default)]
pub(super) struct DueReplays {
    pub(super) any_is_due: bool,
    /// The time until the next letter becomes due, among the letters that are not due yet.
    pub(super) next_in: Option<Duration>,
}

pub(super) async fn read_due_times(
    store: &SeaOrm,
    consumer: &str,
) -> Result<DueReplays, StoreError> {
    let overdue_for = store.age("MIN(replay_at)");
    let first = sql!(
        "SELECT -{overdue_for} FROM {store.tables().dead_letter} WHERE paced_by = 0 AND consumer = ${consumer}"
    );
    let select = sql!(
        "SELECT ({first}) AS first_in, ({first} AND replay_at > {store.statement_time()}) AS next_in"
    );
    let found = store.fetch_one(CLAIM, store.statement(select), |row| {
        let first_in: Option<Duration> = row.get("first_in")?;
        Ok(DueReplays {
            any_is_due: first_in == Some(Duration::ZERO),
            next_in: row.get("next_in")?,
        })
    });
    Ok(found.await?.unwrap_or_default())
}
