//! Commits the announcement of a dead letter with the statement that writes the letter's row.

use outbox_core::{
    error::{StoreError, StoreErrorKind},
    store::{Announcement, MessageKey},
    wire::ANNOUNCEMENT,
};
use sea_orm::Statement;

use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, sql},
        error::refused,
        system_transaction::SystemTransaction,
        with_ascii_fallback,
    },
    inbox::discard,
    outbox::insert::insert,
};

/// A message whose first death must have one announcement: a request, or a message that two consumers get during a move.
#[derive(Clone, Copy)]
pub(super) struct FirstDeath<'a> {
    pub(super) inbox: &'a str,
    pub(super) message: MessageKey,
    /// The other consumers that get the message, with their names in the tables.
    pub(super) partners: &'a [String],
}

/// Runs `statement`, and returns the number of rows that it has written. If that is not zero, the message has died
/// anew, and `announcement` commits with the row.
pub(super) async fn write(
    store: &SeaOrm,
    operation: &'static str,
    statement: Statement,
    announcement: Option<&Announcement>,
    death: Option<FirstDeath<'_>>,
) -> Result<u64, StoreError> {
    let Some(Announcement {
        record, targets, ..
    }) = announcement
    else {
        return Ok(store.execute(operation, statement).await?.rows_affected());
    };
    let write_both = |statement| async move {
        let tx = SystemTransaction::begin(store, operation).await?;
        if let Some(death) = death
            && !lock_inbox_row(&tx, death).await?
        {
            tx.rollback().await;
            let why = "a copy of the message has succeeded meanwhile";
            return Err(refused(StoreErrorKind::Busy, operation, why));
        }
        let written = tx.execute(statement).await?;
        if written > 0 && !is_announced_by_partner(&tx, death).await? {
            for target in targets {
                let records = std::slice::from_ref(record);
                insert(store, tx.connection()?, target, records).await?;
            }
        }
        tx.commit().await?;
        Ok(written)
    };
    with_ascii_fallback(statement, write_both).await
}

async fn is_announced_by_partner(
    tx: &SystemTransaction<'_>,
    death: Option<FirstDeath<'_>>,
) -> Result<bool, StoreError> {
    let Some(FirstDeath {
        message, partners, ..
    }) = death.filter(|death| !death.partners.is_empty())
    else {
        return Ok(false);
    };
    let select = sql!(
        "SELECT headers FROM {tx.db.tables().dead_letter} WHERE consumer IN ({Fragment::list(partners.iter().cloned())}) \
         AND fingerprint = ${message.fingerprint()} AND state IN ('dead', 'replaying')"
    );
    let headers = tx
        .fetch(tx.db.statement(select), |row| row.get::<String>("headers"))
        .await?;
    Ok(headers
        .iter()
        .any(|headers| headers.contains(&format!("{ANNOUNCEMENT}: "))))
}

/// Inserts and deletes the inbox row of a message. That waits for a copy that runs, and makes a later copy wait until
/// `tx` ends. Returns `false` if the row exists.
async fn lock_inbox_row(
    tx: &SystemTransaction<'_>,
    FirstDeath { inbox, message, .. }: FirstDeath<'_>,
) -> Result<bool, StoreError> {
    let mut written = 0;
    for statement in discard::statements(tx.db, inbox, message) {
        written += tx.execute(statement).await?;
    }
    for statement in discard::undo(tx.db, inbox, message) {
        tx.execute(statement).await?;
    }
    Ok(written > 0)
}
