//! Runs the INSERT of events, and notes those with a key in the transaction that may have to
//! [renumber](crate::db::keyed_events) them.

use std::sync::Arc;

use outbox_core::store::OutboxRecord;
use sea_orm::{DbErr, Statement};

use super::writer::Writer;
use crate::{
    SeaOrm,
    db::{
        dialect::{KeyedInsert, KeyedRow, Query, sql},
        keyed_events::KeyedEvents,
        rows::SqlRow,
        tables::Table,
    },
};

/// The transactions of outbox to which an INSERT may belong.
pub(super) enum Owners<'a> {
    /// outbox does not commit the transaction, or the events need no order.
    None,
    Known(&'a KeyedEvents),
    /// Only the server can tell whether the INSERT belongs to one of these.
    Possible {
        candidates: Vec<Arc<KeyedEvents>>,
        /// The expression that identifies the transaction.
        identity: &'static str,
    },
}

impl<'a> Owners<'a> {
    pub(super) fn of(store: &SeaOrm, writer: &Writer<'a>, records: &[OutboxRecord]) -> Self {
        let needs_order = |record: &OutboxRecord| record.delay.is_none() && has_key(record);
        let renumbering = store.dialect().renumbering();
        let Some(renumbering) = renumbering.filter(|_| records.iter().any(needs_order)) else {
            return Self::None;
        };
        if let Some(events) = writer.keyed_events {
            return Self::Known(events);
        }
        match KeyedEvents::lent_to_current_task(store.connections.user()) {
            candidates if candidates.is_empty() => Self::None,
            candidates => Self::Possible {
                candidates,
                identity: renumbering.owner,
            },
        }
    }

    /// Runs `insert`, which writes `rows` into the outbox `table`.
    pub(super) async fn insert(
        &self,
        store: &SeaOrm,
        tx: &dyn Query,
        table: &Table,
        rows: &[&OutboxRecord],
        mut insert: Statement,
    ) -> Result<(), DbErr> {
        let reports_seq = store.dialect().reports_inserted_id();
        let mut first_seq = 0;
        let identified = match self {
            Self::Possible { identity, .. } if !reports_seq => {
                insert.sql += &format!(" RETURNING {identity} AS owner");
                tx.row(insert).await?
            }
            Self::Possible { identity, .. } => {
                first_seq = tx.run(insert).await?.last_insert_id();
                let query = store.statement(sql!("SELECT {identity} AS owner"));
                tx.row(query).await?
            }
            Self::None | Self::Known(_) => {
                let done = tx.run(insert).await?;
                if reports_seq {
                    first_seq = done.last_insert_id();
                }
                None
            }
        };
        let owner = identified.map(|row| SqlRow(&row).get("owner"));
        self.note(table, rows, first_seq, owner.transpose()?);
        Ok(())
    }

    /// Notes an INSERT that has succeeded. The fields of [`KeyedInsert`] describe the arguments.
    pub(super) fn note(
        &self,
        table: &Table,
        rows: &[&OutboxRecord],
        first_seq: u64,
        owner: Option<i64>,
    ) {
        let insert = || {
            let keyed = rows.iter().enumerate().filter(|(_, row)| has_key(row));
            KeyedInsert {
                table: table.clone(),
                first_seq,
                rows: Vec::from_iter(keyed.map(|(offset, row)| KeyedRow { id: row.id, offset })),
                owner,
            }
        };
        match self {
            Self::None => {}
            Self::Known(events) => events.add(insert()),
            Self::Possible { candidates, .. } => {
                candidates.iter().for_each(|events| events.add(insert()))
            }
        }
    }
}

fn has_key(record: &OutboxRecord) -> bool {
    record.key.as_ref().is_some_and(|key| !key.is_empty())
}
