//! Reads discarded dead letters and events, and the payloads from before edits.

use std::time::SystemTime;

use outbox_core::{broker::DeadLetterId, error::StoreError};
use sea_orm::Value;

use crate::{
    SeaOrm,
    admin::summary::Stored,
    db::rows::signed,
    dead_letter::{read, retention::expired_before},
    outbox::{held, rows},
};

const READ: &str = "read the discarded messages";

/// A row that can still be restored or read.
pub(crate) struct Kept {
    pub(crate) stored: Stored,
    pub(crate) operator: String,
    pub(crate) reason: String,
    pub(crate) at: SystemTime,
}

/// Up to `limit` rows in `state` of the table of `last`, from that id downwards. With an `entry`, only those of that action.
pub(crate) async fn page(
    store: &SeaOrm,
    state: &str,
    last: DeadLetterId,
    entry: Option<i64>,
    limit: u32,
) -> Result<Vec<Kept>, StoreError> {
    let tables = store.tables();
    let (columns, from, id, at, number) = match last {
        DeadLetterId::Outbox(id) => (
            held::columns(store),
            format!("{} AS h WHERE {} AND reason", tables.held, held::own(store)),
            "id",
            "due_at",
            id.into(),
        ),
        DeadLetterId::Consumer(number) => (
            read::columns(store),
            format!(
                "{} AS h WHERE {} AND state",
                tables.dead_letter,
                store.service.owns("service")
            ),
            "number",
            "discarded_at",
            signed(number),
        ),
    };
    let of_action = |column| {
        format!(
            "COALESCE((SELECT j.{column} FROM {} AS j WHERE j.id = h.entry), '') AS action_{column}",
            tables.audit_log
        )
    };
    let sql = format!(
        "SELECT {columns}, {}, {}, {} AS kept_at FROM {from} = '{state}' AND {at} > {} AND {id} <= ?{} ORDER BY {id} DESC LIMIT {limit}",
        of_action("operator"),
        of_action("reason"),
        store.micros(at),
        expired_before(store),
        entry.map_or("", |_| " AND entry = ?")
    );
    let values = [number].into_iter().chain(entry.map(Value::from)).collect();
    store
        .fetch(READ, store.sql(&sql, values), |row| {
            let stored = match last {
                DeadLetterId::Outbox(_) => Stored::Event(rows::held(row)?),
                DeadLetterId::Consumer(_) => {
                    read::letter(store, row).map(|(number, it)| Stored::Letter(number, it))?
                }
            };
            Ok(Kept {
                stored,
                operator: row.get("action_operator")?,
                reason: row.get("action_reason")?,
                at: row.get("kept_at")?,
            })
        })
        .await
}

/// The highest id of each table.
pub(crate) const ENDS: [DeadLetterId; 2] = [
    DeadLetterId::Outbox(i64::MAX),
    DeadLetterId::Consumer(u64::MAX),
];
