//! Proving that no row at or below a number can appear any more, on PostgreSQL.
//!
//! 1. Read the last number that the sequence has given: the candidate.
//! 2. Take a transaction id afterwards: the marker. Each transaction that has a number up to the
//!    candidate took its id before the number (see the INSERT), and so before the marker.
//! 3. Once the oldest running transaction is younger than the marker, all of those have ended. The
//!    next reads see what they committed, and as far as those have come, up to the candidate, is a low watermark.
//!
//! The horizon counts for all databases of a server: a long transaction elsewhere delays the proof.

use outbox_core::{error::StoreError, store::WatermarkProbe};
use sea_orm::DbBackend;

use crate::{
    SeaOrm,
    db::{
        error::{DatabaseError, cause},
        tables::Table,
    },
};

const PROBE: &str = "prove a low watermark";

pub(super) async fn probe(
    store: &SeaOrm,
    target: &str,
    last: Option<WatermarkProbe>,
) -> Result<Option<WatermarkProbe>, StoreError> {
    let table = store.outbox(target, PROBE)?;
    if store.dialect().backend() != DbBackend::Postgres {
        return Ok(None);
    }
    if let Some(last) = last.filter(|probe| !probe.passed) {
        let sql = "SELECT pg_snapshot_xmin(pg_current_snapshot())::text::bigint AS oldest";
        let oldest = store.fetch_one(PROBE, store.sql(sql, vec![]), |row| row.get("oldest"));
        let passed = oldest.await? >= Some(last.marker);
        return Ok(Some(WatermarkProbe { passed, ..last }));
    }
    // Without this number there is no low watermark, and some reads are slower.
    let Some(candidate) = last_number(store, table, PROBE).await? else {
        return Ok(None);
    };
    let marker = store.sql(
        "SELECT pg_current_xact_id()::text::bigint AS marker",
        vec![],
    );
    let Some(marker) = store
        .fetch_one(PROBE, marker, |row| row.get("marker"))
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

/// The last number that the sequence has given. `None` without the right to look at it, and on other databases.
pub(super) async fn last_number(
    store: &SeaOrm,
    table: &Table,
    operation: &'static str,
) -> Result<Option<i64>, StoreError> {
    if store.dialect().backend() != DbBackend::Postgres {
        return Ok(None);
    }
    let sql = "SELECT COALESCE(pg_sequence_last_value(to_regclass(pg_get_serial_sequence(?, 'seq'))), 0) AS seq";
    let statement = store.sql(sql, vec![table.to_string().into()]);
    match store
        .fetch_one(operation, statement, |row| row.get("seq"))
        .await
    {
        Err(error) if cause(&error).and_then(DatabaseError::code) == Some("42501") => Ok(None),
        found => found,
    }
}
