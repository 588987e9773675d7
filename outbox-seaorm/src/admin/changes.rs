//! Operators' changes of held events.

use outbox_core::{
    error::StoreError,
    store::{HeldChange, HeldReason, HeldRow},
};

use crate::{
    SeaOrm,
    db::{
        clock::{duration_micros, time_micros},
        dialect::MESSAGE,
    },
    outbox::{held, timer_names},
};

const CHANGE: &str = "change a held event";
const RESTORE: &str = "restore a discarded event";

pub(super) async fn change(
    store: &SeaOrm,
    id: i64,
    change: &HeldChange,
) -> Result<bool, StoreError> {
    let (table, now) = (&store.tables().held, store.now());
    let set = |changes: &str| format!("UPDATE {table} SET {changes}, changed_at = {now} WHERE");
    let (start, reason, mut values) = match change {
        HeldChange::Replay => {
            let changes = format!("reason = 'retrying', due_at = {now}, attempts = 0");
            (set(&changes), HeldReason::Dead, vec![])
        }
        HeldChange::Edit(payload) => (
            set("payload = ?"),
            HeldReason::Dead,
            vec![payload.to_vec().into()],
        ),
        HeldChange::ReleaseKey => (
            set("blocks_key = 0") + " blocks_key = 1 AND",
            HeldReason::Dead,
            vec![],
        ),
        HeldChange::Delete(reason) => (format!("DELETE FROM {table} WHERE"), *reason, vec![]),
        HeldChange::Reschedule(reason, delay) => {
            let changes = format!("due_at = {}", store.later());
            (set(&changes), *reason, vec![duration_micros(*delay).into()])
        }
        HeldChange::DeadLetter { blocks_key } => {
            // A row that later events have passed must not get its place back.
            let changes = format!(
                "reason = 'dead', blocks_key = blocks_key * {}",
                u8::from(*blocks_key)
            );
            (set(&changes), HeldReason::Retrying, vec![])
        }
    };
    let sql = format!(
        "{start} id = ? AND reason = '{reason}' AND {}",
        store.service.sees("service")
    );
    values.push(id.into());
    let timer = match change {
        HeldChange::Delete(HeldReason::Scheduled) => held::row(store, id).await?,
        _ => None,
    };
    let done = store.execute(CHANGE, store.sql(&sql, values)).await?;
    if let Some(timer) = timer
        && let Some(name) = &timer.name
    {
        // A name that a crash leaves behind leads to no row, and its next use replaces it.
        let key = timer_names::key(store.service.name(), &timer.target, name);
        let delete = timer_names::delete(store, key, id);
        store.execute(CHANGE, delete).await?;
    }
    Ok(done.rows_affected() == 1)
}

pub(super) async fn insert_dead(store: &SeaOrm, held: &HeldRow) -> Result<(), StoreError> {
    let (time, row) = (store.time_parameter(), &held.row);
    let sql = format!(
        "INSERT INTO {} ({MESSAGE}, occurred_at, held_at, changed_at, target, attempts, first_error, last_error, reason, \
         blocks_key, due_at, service) VALUES (?, ?, ?, ?, {}, ?, ?, {time}, {time}, {time}, ?, ?, ?, ?, 'dead', 0, {}, {})",
        store.tables().held,
        store.dialect().key("?"),
        store.now(),
        store.service.literal()
    );
    let values = vec![
        row.id.into(),
        row.event_type.as_str().into(),
        row.version.into(),
        row.subject.as_str().into(),
        row.key.clone().into(),
        row.headers.as_str().into(),
        row.payload.to_vec().into(),
        time_micros(row.occurred_at).into(),
        time_micros(held.held_at).into(),
        time_micros(held.changed_at).into(),
        held.target.as_str().into(),
        i64::from(held.attempts).into(),
        held.first_error.clone().into(),
        held.last_error.clone().into(),
    ];
    store
        .execute(RESTORE, store.sql(&sql, values))
        .await
        .map(drop)
}
