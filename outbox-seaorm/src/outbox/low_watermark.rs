//! Proves a low watermark on PostgreSQL: a `seq` at or below which no new row can be committed.
//!
//! 1. The relay reads the last number that the sequence has generated. This number is the *candidate*.
//! 2. The relay then takes a new transaction id, the *marker*. The INSERT of an event takes its transaction id before its
//!    number, so each transaction with a number up to the candidate has an id below the marker.
//! 3. When no running transaction is older than the marker, all those transactions have ended, and the next reads see their
//!    rows. The low watermark then follows these reads, up to the candidate.
//!
//! Transaction ids count for all databases of a server, so a long transaction in another database delays the proof.

use outbox_core::{error::StoreError, store::WatermarkProbe};

use crate::{
    SeaOrm,
    db::{
        dialect::sql,
        error::{DatabaseError, cause},
        tables::Table,
    },
};

const PROBE: &str = "prove a low watermark";

/// Advances the proof of a low watermark by one step. A probe *passes* when all transactions older than its marker have
/// ended.
///
/// If `last` has not passed yet, this function checks it again. Otherwise, or without `last`, it starts a new probe.
/// Returns `None` if the database or the role's rights allow no proof.
pub(super) async fn probe(
    store: &SeaOrm,
    target: &str,
    last: Option<WatermarkProbe>,
) -> Result<Option<WatermarkProbe>, StoreError> {
    let table = store.outbox(target, PROBE)?;
    let Some(queries) = store.dialect().watermark_queries() else {
        return Ok(None);
    };
    if let Some(last) = last.filter(|probe| !probe.passed) {
        let query = store.statement(sql!("{queries.oldest_transaction_id}"));
        let oldest = store.fetch_one(PROBE, query, |row| row.get("oldest"));
        let passed = oldest.await? >= Some(last.marker);
        return Ok(Some(WatermarkProbe { passed, ..last }));
    }
    // A role that may not read the sequence gets no low watermark, which only makes some reads slower.
    let Some(candidate) = last_number(store, table, PROBE).await? else {
        return Ok(None);
    };
    let query = store.statement(sql!("{queries.new_transaction_id}"));
    let Some(marker) = store
        .fetch_one(PROBE, query, |row| row.get("marker"))
        .await?
    else {
        return Ok(None);
    };
    Ok(Some(WatermarkProbe {
        candidate,
        marker,
        passed: false,
    }))
}

/// Returns the last `seq` that was generated for `table`. `None` if the role may not read the sequence, and on databases
/// without low watermarks.
pub(super) async fn last_number(
    store: &SeaOrm,
    table: &Table,
    operation: &'static str,
) -> Result<Option<i64>, StoreError> {
    let Some(queries) = store.dialect().watermark_queries() else {
        return Ok(None);
    };
    let statement = store.statement((queries.last_seq)(table));
    match store
        .fetch_one(operation, statement, |row| row.get("seq"))
        .await
    {
        Err(error) if cause(&error).and_then(DatabaseError::code) == Some("42501") => Ok(None),
        found => found,
    }
}
