//! Changes of dead and scheduled events.

use std::time::Duration;

use outbox_core::error::StoreError;

use crate::{SeaOrm, db::clock::duration_micros};

const EDIT: &str = "change a dead row";
const RESCHEDULE: &str = "change a delayed event";
const REPLAY: &str = "replay a dead row";
const DISCARD: &str = "discard a dead row";
const RELEASE: &str = "let later rows pass a dead row";

/// The condition for a held row of this service, by id and target.
fn own_row(store: &SeaOrm) -> String {
    format!(
        "id = ? AND target = ? AND {}",
        store.service.sees("service")
    )
}

pub(super) async fn replay_dead(store: &SeaOrm, target: &str, id: i64) -> Result<bool, StoreError> {
    let now = store.now();
    let own = own_row(store);
    let sql = format!(
        "UPDATE {} SET reason = 'retrying', due_at = {now}, attempts = 0, changed_at = {now} \
         WHERE {own} AND reason = 'dead'",
        store.tables().held
    );
    let done = store
        .execute(REPLAY, store.sql(&sql, vec![id.into(), target.into()]))
        .await?;
    Ok(done.rows_affected() == 1)
}

pub(super) async fn release_dead(
    store: &SeaOrm,
    target: &str,
    id: i64,
) -> Result<bool, StoreError> {
    let own = own_row(store);
    let sql = format!(
        "UPDATE {} SET blocks_key = 0, changed_at = {} WHERE {own} AND reason = 'dead' AND blocks_key = 1",
        store.tables().held,
        store.now()
    );
    let done = store
        .execute(RELEASE, store.sql(&sql, vec![id.into(), target.into()]))
        .await?;
    Ok(done.rows_affected() == 1)
}

pub(super) async fn discard_dead(
    store: &SeaOrm,
    target: &str,
    id: i64,
) -> Result<bool, StoreError> {
    let own = own_row(store);
    let sql = format!(
        "DELETE FROM {} WHERE {own} AND reason = 'dead'",
        store.tables().held
    );
    let done = store
        .execute(DISCARD, store.sql(&sql, vec![id.into(), target.into()]))
        .await?;
    Ok(done.rows_affected() == 1)
}

pub(super) async fn edit_dead(
    store: &SeaOrm,
    target: &str,
    id: i64,
    payload: &[u8],
) -> Result<bool, StoreError> {
    let own = own_row(store);
    let sql = format!(
        "UPDATE {} SET payload = ?, changed_at = {} WHERE {own} AND reason = 'dead'",
        store.tables().held,
        store.now()
    );
    let values = vec![payload.to_vec().into(), id.into(), target.into()];
    let done = store.execute(EDIT, store.sql(&sql, values)).await?;
    Ok(done.rows_affected() == 1)
}

pub(super) async fn reschedule(
    store: &SeaOrm,
    target: &str,
    id: i64,
    delay: Option<Duration>,
) -> Result<bool, StoreError> {
    let (table, these) = (
        &store.tables().held,
        format!("{} AND reason = 'scheduled'", own_row(store)),
    );
    let (sql, mut values) = match delay {
        Some(delay) => (
            format!(
                "UPDATE {table} SET due_at = {} WHERE {these}",
                store.later()
            ),
            vec![duration_micros(delay).into()],
        ),
        None => (format!("DELETE FROM {table} WHERE {these}"), vec![]),
    };
    values.extend([id.into(), target.into()]);
    let done = store.execute(RESCHEDULE, store.sql(&sql, values)).await?;
    Ok(done.rows_affected() == 1)
}
