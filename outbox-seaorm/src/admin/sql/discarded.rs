//! Reads discarded dead letters and events, and the payloads from before edits.

use std::time::SystemTime;

use outbox_core::{broker::DeadLetterId, error::StoreError};
use sea_orm::Value;

use crate::{
    SeaOrm,
    admin::summary::LoadedMessage,
    db::{dialect::Fragment, page, rows::signed},
    dead_letter::{read, retention::expired_before},
    outbox::{held, rows},
};

const READ: &str = "read the discarded messages";

/// A discarded message or the payload from before an edit, with the operator, the reason and the time of that discard
/// or edit.
pub(crate) struct RetainedRow {
    pub(crate) stored: LoadedMessage,
    pub(crate) operator: String,
    pub(crate) reason: String,
    /// The action's name in the audit log.
    pub(crate) action: String,
    /// The time at which a cancelled timer was due. Release 0.1 has not kept it.
    pub(crate) scheduled_for: Option<SystemTime>,
    pub(crate) at: SystemTime,
}

/// The parts of a query that differ between the table of held events and the table of dead letters.
struct RetainingTable {
    columns: String,
    /// The table and the start of the `WHERE` clause. The text ends with the name of the column that has the row's
    /// state, so the caller can append `= 'discarded'`.
    from: String,
    /// The column that has the row's id.
    id: &'static str,
    /// The column that has the time at which the row was discarded, or replaced by an edit.
    at: &'static str,
}

impl RetainingTable {
    fn of(store: &SeaOrm, id: DeadLetterId) -> Self {
        let tables = store.tables();
        match id {
            DeadLetterId::Outbox(_) => Self {
                columns: format!(
                    "{}, {} AS was_due",
                    held::columns(store),
                    store.micros("scheduled_for")
                ),
                from: format!("{} AS h WHERE {} AND reason", tables.held, held::own(store)),
                id: "id",
                at: "due_at",
            },
            DeadLetterId::Consumer(_) => Self {
                columns: read::columns(store),
                from: format!(
                    "{} AS h WHERE {} AND state",
                    tables.dead_letter,
                    store.service.owns("service")
                ),
                id: "number",
                at: "discarded_at",
            },
        }
    }
}

/// Reads a page of up to `limit` rows, from the id `last` downwards. `state` is `discarded`, or `superseded` for the payloads
/// from before edits. The variant of `last` chooses the table: held events or the consumers' dead letters. With an
/// `entry` of the audit log, reads only the rows of that action.
pub(crate) async fn page(
    store: &SeaOrm,
    state: &str,
    last: DeadLetterId,
    entry: Option<i64>,
    limit: u32,
) -> Result<Vec<RetainedRow>, StoreError> {
    let tables = store.tables();
    let RetainingTable {
        columns,
        from,
        id,
        at,
    } = RetainingTable::of(store, last);
    let number = match last {
        DeadLetterId::Outbox(id) => id.into(),
        DeadLetterId::Consumer(number) => signed(number),
    };
    let of_action = |column| {
        format!(
            "COALESCE((SELECT j.{column} FROM {} AS j WHERE j.id = h.entry), '') AS action_{column}",
            tables.audit_log
        )
    };
    let retained = Fragment {
        sql: format!(
            "{from} = '{state}' AND {at} > {} AND {id} <= ?{} ORDER BY {id} DESC",
            expired_before(store),
            entry.map_or("", |_| " AND entry = ?")
        ),
        values: [number].into_iter().chain(entry.map(Value::from)).collect(),
    };
    let limit = page::limit(store, READ, &retained, limit as usize).await?;
    let sql = format!(
        "SELECT {columns}, {}, {}, {}, {} AS kept_at FROM {} LIMIT {limit}",
        of_action("operator"),
        of_action("reason"),
        of_action("action"),
        store.micros(at),
        retained.sql
    );
    store
        .fetch(READ, store.sql(&sql, retained.values), |row| {
            let stored = match last {
                DeadLetterId::Outbox(_) => LoadedMessage::Event(rows::held(row)?),
                DeadLetterId::Consumer(_) => read::letter(store, row)
                    .map(|(number, letter)| LoadedMessage::Letter(number, letter))?,
            };
            Ok(RetainedRow {
                scheduled_for: match stored {
                    LoadedMessage::Event(_) => row.get("was_due")?,
                    LoadedMessage::Letter(..) => None,
                },
                action: row.get("action_action")?,
                stored,
                operator: row.get("action_operator")?,
                reason: row.get("action_reason")?,
                at: row.get("kept_at")?,
            })
        })
        .await
}

/// The highest possible id of each table, at which [`page`] begins to read that table.
pub(crate) const HIGHEST_IDS: [DeadLetterId; 2] = [
    DeadLetterId::Outbox(i64::MAX),
    DeadLetterId::Consumer(u64::MAX),
];
