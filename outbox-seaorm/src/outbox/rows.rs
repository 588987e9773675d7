//! Decodes the rows of the outbox and of the held table.
//!
//! A row that was edited by hand must not make the read of the other rows fail. So an event's column that cannot be
//! decoded becomes empty, zero or nil, and the relay refuses only that row.

use outbox_core::store::{HeldReason, HeldRow, OutboxRow};
use sea_orm::DbErr;

use super::ordering_key;
use crate::db::{clock::moment, rows::SqlRow};

/// Reads the columns `seq`, [`MESSAGE`](crate::db::dialect::MESSAGE), `occurred_micros` and `attempts`.
pub(crate) fn outbox(row: SqlRow<'_>) -> OutboxRow {
    let version: i64 = row.get("event_version").unwrap_or_default();
    OutboxRow {
        seq: row.get("seq").unwrap_or_default(),
        id: row.get("message_id").unwrap_or_default(),
        event_type: row.get("event_type").unwrap_or_default(),
        version: i32::try_from(version).unwrap_or(-1),
        subject: row.get("subject").unwrap_or_default(),
        key: ordering_key::read(row).unwrap_or_default(),
        headers: row.get("headers").unwrap_or_default(),
        payload: row.get("payload").unwrap_or_default(),
        occurred_at: moment(row.get("occurred_micros").unwrap_or_default()),
        attempts: row
            .get::<Option<u32>>("attempts")
            .ok()
            .flatten()
            .unwrap_or_default(),
    }
}

/// Reads an event, and the other columns that [`columns`](super::held::columns) lists.
pub(crate) fn held(row: SqlRow<'_>) -> Result<HeldRow, DbErr> {
    let event = outbox(row);
    Ok(HeldRow {
        attempts: event.attempts,
        row: OutboxRow {
            attempts: 0,
            ..event
        },
        blocks_key: row.get("blocks_key")?,
        id: row.get("id")?,
        target: row.get("target")?,
        reason: reason(row)?,
        name: row.get("timer_name")?,
        due_in: row.get("due_in")?,
        first_error: row.get("first_error")?,
        last_error: row.get("last_error")?,
        held_at: row.get("held_micros")?,
        changed_at: row.get("changed_micros")?,
    })
}

/// Reads the column `reason`. An unknown reason was written by a newer release of outbox. Such a row counts as dead, so
/// that the relay leaves it where it is.
pub(crate) fn reason(row: SqlRow<'_>) -> Result<HeldReason, DbErr> {
    let reason: String = row.get("reason")?;
    Ok(reason.parse().unwrap_or(HeldReason::Dead))
}
