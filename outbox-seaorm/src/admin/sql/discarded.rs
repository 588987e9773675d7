//! Reads discarded dead letters and events, and the payloads from before edits.

use std::time::SystemTime;

use outbox_core::{broker::DeadLetterId, error::StoreError};

use crate::{
    SeaOrm,
    admin::summary::LoadedMessage,
    db::{
        dialect::{Fragment, sql},
        page,
    },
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
    columns: Fragment,
    /// The table and the start of the `WHERE` clause. The text ends with the name of the column that has the row's
    /// state, so the caller can append `= 'discarded'`.
    from: Fragment,
    /// The column that has the row's id.
    id: &'static str,
    /// The column that has the time at which the row was discarded, or replaced by an edit.
    at: &'static str,
}

impl RetainingTable {
    fn of(store: &SeaOrm, id: DeadLetterId) -> Self {
        let tables = store.tables();
        let was_due = store.micros("scheduled_for");
        let is_own = store.service.owns("service");
        match id {
            DeadLetterId::Outbox(_) => Self {
                columns: sql!("{held::columns(store)}, {was_due} AS was_due"),
                from: sql!("{tables.held} AS h WHERE {held::own(store)} AND reason"),
                id: "id",
                at: "due_at",
            },
            DeadLetterId::Consumer(_) => Self {
                columns: read::columns(store),
                from: sql!("{tables.dead_letter} AS h WHERE {is_own} AND state"),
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
    state: &'static str,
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
        DeadLetterId::Outbox(id) => sql!("${id}"),
        DeadLetterId::Consumer(number) => sql!("${number}"),
    };
    let of_action = |column: &'static str| {
        sql!(
            "COALESCE((SELECT j.{column} FROM {tables.audit_log} AS j WHERE j.id = h.entry), '') AS action_{column}"
        )
    };
    let of_entry = entry
        .map(|entry| sql!(" AND entry = ${entry}"))
        .unwrap_or_default();
    let retained = sql!(
        "{from} = '{state}' AND {at} > {expired_before(store)} AND {id} <= {number}{of_entry} ORDER BY {id} DESC"
    );
    let limit = page::limit(store, READ, &retained, limit as usize).await?;
    let [operator, reason, action] = ["operator", "reason", "action"].map(of_action);
    let sql = sql!(
        "SELECT {columns}, {operator}, {reason}, {action}, {store.micros(at)} AS kept_at FROM {retained} LIMIT {limit}"
    );
    store
        .fetch(READ, store.statement(sql), |row| {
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
