//! Keeps the copies in the broker's DLQ in step with the rows of the dead letters.
//!
//! A transaction that changes a dead letter also marks its copy as outdated, by setting `copy_outdated_at`. The mark is
//! cleared only after the broker has stored or deleted the copy, so a crash at most repeats that request. A copy that
//! the broker loses later is not published again.

use outbox_core::{
    broker::{BrokerError, BrokerErrorKind, DeadLetter, SubscribingBroker},
    error::StoreError,
};

use super::read;
use crate::{
    SeaOrm,
    db::dialect::{Fragment, sql},
    queue::broker_error,
};

const UPDATE: &str = "update the copies of dead letters";
const PAGE: usize = 100;
/// An SQL expression that is 1 if a dead letter should have a copy in the DLQ. A letter that waits for its release in a
/// rate-limited replay (`paced_by > 0`) keeps its copy, because an operator can still stop that replay.
const IS_WANTED: &str = "CASE WHEN state = 'dead' OR paced_by > 0 THEN 1 ELSE 0 END";

/// Returns the SQL assignment that marks a row's copy as outdated.
pub(super) fn outdate(store: &SeaOrm) -> Fragment {
    sql!("copy_outdated_at = CASE WHEN has_copy = 1 THEN {store.now()} END")
}

/// Updates all outdated copies of this service in the DLQ, one page of letters at a time.
///
/// If the update of one copy fails, the rest of its page is still tried before the error is returned. If the broker is
/// unavailable, the error is returned at once.
pub(crate) async fn update_all(
    store: &SeaOrm,
    broker: &dyn SubscribingBroker,
) -> Result<(), BrokerError> {
    let table = &store.tables().dead_letter;
    // After a failed update, the letter's `copy_outdated_at` is set to now. `outdated` then lists that letter last, so
    // a copy that the broker always refuses does not hold up the other copies.
    let postpone =
        |number: u64| sql!("UPDATE {table} SET {outdate(store)} WHERE number = ${number}");
    loop {
        let page = outdated(store).await.map_err(broker_error)?;
        let mut result = Ok(());
        for number in &page {
            if let Err(error) = update(store, broker, *number).await {
                store
                    .execute(UPDATE, store.statement(postpone(*number)))
                    .await
                    .map_err(broker_error)?;
                if error.kind() == BrokerErrorKind::Unavailable {
                    return Err(error);
                }
                result = Err(error);
            }
        }
        if result.is_err() || page.len() < PAGE {
            return result;
        }
    }
}

/// Returns the numbers of one page of letters whose copies are outdated, the oldest mark first.
pub(crate) async fn outdated(store: &SeaOrm) -> Result<Vec<u64>, StoreError> {
    let is_own = store.service.owns("service");
    let select = sql!(
        "SELECT number FROM {store.tables().dead_letter} WHERE {is_own} AND copy_outdated_at IS NOT NULL \
         ORDER BY copy_outdated_at LIMIT {PAGE}"
    );
    store
        .fetch(UPDATE, store.statement(select), |row| row.get("number"))
        .await
}

/// Updates the copy of one letter, if it is outdated.
pub(crate) async fn update(
    store: &SeaOrm,
    broker: &dyn SubscribingBroker,
    number: u64,
) -> Result<(), BrokerError> {
    let Some(mut target) = load(store, number, " AND copy_outdated_at IS NOT NULL").await? else {
        return Ok(());
    };
    loop {
        let letter = &target.letter;
        let delete_copy = || broker.delete_copy(&letter.consumer, &letter.origin);
        if target.is_wanted {
            broker.copy_dead_letter(letter).await?;
        } else {
            delete_copy().await?;
        }
        if confirm(store, number, &target)
            .await
            .map_err(broker_error)?
        {
            return Ok(());
        }
        // The row has changed since it was read. Another task may already have updated the DLQ for that change, and the
        // request above may have undone that update. So the row's present state is sent again, even if the row is no
        // longer marked as outdated.
        match load(store, number, "").await? {
            Some(changed) => target = changed,
            None => return delete_copy().await,
        }
    }
}

/// The state that the DLQ should have for one letter.
struct CopyTarget {
    letter: DeadLetter,
    /// If this flag is not set, the letter's copy should be deleted.
    is_wanted: bool,
}

async fn load(
    store: &SeaOrm,
    number: u64,
    condition: &'static str,
) -> Result<Option<CopyTarget>, BrokerError> {
    let select = sql!(
        "SELECT {read::columns(store)}, {IS_WANTED} AS is_wanted FROM {store.tables().dead_letter} \
         WHERE number = ${number}{condition}"
    );
    let found = store.fetch_one(UPDATE, store.statement(select), |row| {
        let (_, letter) = read::letter(store, row)?;
        Ok(CopyTarget {
            letter,
            is_wanted: row.get("is_wanted")?,
        })
    });
    found.await.map_err(broker_error)
}

/// Records that the DLQ has reached `target`. Returns `false` if the row has changed since `target` was read.
async fn confirm(store: &SeaOrm, number: u64, target: &CopyTarget) -> Result<bool, StoreError> {
    let table = &store.tables().dead_letter;
    let clear_mark = sql!(
        "UPDATE {table} SET copy_outdated_at = NULL WHERE number = ${number} AND state <> 'deleted' \
         AND replays = ${target.letter.replays} AND {IS_WANTED} = {u8::from(target.is_wanted)}"
    );
    let cleared = store.execute(UPDATE, store.statement(clear_mark)).await?;
    if cleared.rows_affected() > 0 {
        return Ok(true);
    }
    if target.is_wanted {
        return Ok(false);
    }
    // A row in the state `deleted` was kept only so that its copy gets deleted. That is done now.
    let delete_row = sql!("DELETE FROM {table} WHERE number = ${number} AND state = 'deleted'");
    let deleted = store.execute(UPDATE, store.statement(delete_row)).await?;
    Ok(deleted.rows_affected() > 0)
}
