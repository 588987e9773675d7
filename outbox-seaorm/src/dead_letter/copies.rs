//! Lets the broker's DLQ follow the rows.
//!
//! A change marks its row in the same transaction. The mark is cleared after the broker has answered, so a crash only repeats a
//! request. A copy that the broker loses later is not published again.

use outbox_core::{
    broker::{BrokerError, BrokerErrorKind, DeadLetter, SubscribingBroker},
    error::StoreError,
};

use super::read;
use crate::{SeaOrm, db::rows::signed, queue::broker_error};

const UPDATE: &str = "update the copies of dead letters";
const PAGE: usize = 100;
/// The condition that a row should have a copy. A replay can be stopped while the row waits for its rate.
const IS_WANTED: &str = "CASE WHEN state = 'dead' OR paced_by > 0 THEN 1 ELSE 0 END";

/// The assignment that marks a row's copy as outdated.
pub(super) fn outdate(store: &SeaOrm) -> String {
    format!(
        "copy_outdated_at = CASE WHEN has_copy = 1 THEN {} END",
        store.now()
    )
}

/// Updates the service's outdated copies. Ends after a page with an error.
pub(crate) async fn update_all(
    store: &SeaOrm,
    broker: &dyn SubscribingBroker,
) -> Result<(), BrokerError> {
    let table = &store.tables().dead_letter;
    // A refused copy moves to the end, so that it does not hold up the others.
    let postpone = format!("UPDATE {table} SET {} WHERE number = ?", outdate(store));
    loop {
        let (page, mut result) = (outdated(store).await.map_err(broker_error)?, Ok(()));
        for number in &page {
            if let Err(error) = update(store, broker, *number).await {
                store
                    .execute(UPDATE, store.sql(&postpone, vec![signed(*number)]))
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

/// The numbers of some letters whose copies are outdated.
pub(crate) async fn outdated(store: &SeaOrm) -> Result<Vec<u64>, StoreError> {
    let sql = format!(
        "SELECT number FROM {} WHERE {} AND copy_outdated_at IS NOT NULL ORDER BY copy_outdated_at LIMIT {PAGE}",
        store.tables().dead_letter,
        store.service.owns("service")
    );
    store
        .fetch(UPDATE, store.sql(&sql, vec![]), |row| row.get("number"))
        .await
}

/// Updates the copy of one letter, if it is outdated.
pub(crate) async fn update(
    store: &SeaOrm,
    broker: &dyn SubscribingBroker,
    number: u64,
) -> Result<(), BrokerError> {
    let Some(mut row) = load(store, number, " AND copy_outdated_at IS NOT NULL").await? else {
        return Ok(());
    };
    loop {
        let (letter, is_wanted) = &row;
        let delete = || broker.delete_copy(&letter.consumer, &letter.origin);
        match is_wanted {
            true => broker.copy_dead_letter(letter).await?,
            false => delete().await?,
        }
        if confirm(store, number, letter, *is_wanted)
            .await
            .map_err(broker_error)?
        {
            return Ok(());
        }
        // The row has changed. This request can have arrived after the request for that change.
        match load(store, number, "").await? {
            Some(changed) => row = changed,
            None => return delete().await,
        }
    }
}

/// A letter, and whether it should have a copy.
async fn load(
    store: &SeaOrm,
    number: u64,
    condition: &str,
) -> Result<Option<(DeadLetter, bool)>, BrokerError> {
    let sql = format!(
        "SELECT {}, {IS_WANTED} AS is_wanted FROM {} WHERE number = ?{condition}",
        read::columns(store),
        store.tables().dead_letter
    );
    let found = store.fetch_one(UPDATE, store.sql(&sql, vec![signed(number)]), |row| {
        Ok((read::letter(store, row)?.1, row.get("is_wanted")?))
    });
    found.await.map_err(broker_error)
}

/// Clears the mark. `false` if the row has changed since it was read.
async fn confirm(
    store: &SeaOrm,
    number: u64,
    letter: &DeadLetter,
    is_wanted: bool,
) -> Result<bool, StoreError> {
    let table = &store.tables().dead_letter;
    let clear = format!(
        "UPDATE {table} SET copy_outdated_at = NULL WHERE number = ? AND state <> 'deleted' AND replays = ? AND {IS_WANTED} = {}",
        u8::from(is_wanted)
    );
    let clear = store.sql(&clear, vec![signed(number), signed(letter.replays.into())]);
    let delete = store.sql(
        &format!("DELETE FROM {table} WHERE number = ? AND state = 'deleted'"),
        vec![signed(number)],
    );
    Ok(store.execute(UPDATE, clear).await?.rows_affected() > 0
        || !is_wanted && store.execute(UPDATE, delete).await?.rows_affected() > 0)
}
