//! Deletes settled messages and their claims with one statement.

use outbox_core::{broker::ServerMark, error::StoreError};

use super::session::{NO_FLUSH, is_available, statement};
use crate::{
    db::dialect::{Items, SESSION_FITS, sql},
    queue::consumer_queue::{Queue, SETTLE},
};

/// Deletes the messages `seqs` and their claims. Returns `None` and changes nothing if the statement cannot be used:
/// the database is not PostgreSQL, or the session lacks the settings that [`SESSION_FITS`] checks.
///
/// All transactions must lock messages before claims, to prevent deadlocks. PostgreSQL runs a CTE that nothing reads
/// only after the main query. So the main query counts the rows of `messages`, which makes that CTE run before
/// `claims`.
///
/// | CTE | purpose |
/// |---|---|
/// | `settled` | collects `seqs` and their range. It has no row if [`SESSION_FITS`] fails, so nothing is deleted |
/// | `messages` | deletes the messages |
/// | `claims` | deletes the claims |
pub(crate) async fn settle(
    queue: &Queue,
    seqs: &[i64],
    server: Option<ServerMark>,
) -> Result<Option<()>, StoreError> {
    let store = &queue.store;
    if !is_available(store) {
        return Ok(None);
    }
    let numbers = store
        .dialect()
        .parameter_rows("numbers", &[("seq", Items::Numbers(seqs.to_vec()))]);
    // Without `BETWEEN`, PostgreSQL may read the whole queue if its statistics are those of an empty one.
    let is_settled = "queue = (SELECT queue FROM settled) \
        AND seq = ANY(CAST((SELECT seqs FROM settled) AS bigint[])) \
        AND seq BETWEEN (SELECT first_seq FROM settled) AND (SELECT last_seq FROM settled)";
    let messages = &store.tables().queue_message;
    let claims = &store.tables().queue_claim;
    let sql = sql!(
        "WITH settled AS MATERIALIZED (
            SELECT ${queue.name} AS queue, array_agg(seq) AS seqs, min(seq) AS first_seq, max(seq) AS last_seq \
                FROM {numbers} HAVING {SESSION_FITS} AND {store.is_on_server(server)}
        ), messages AS (
            DELETE FROM {messages} WHERE {is_settled} RETURNING seq
        ), claims AS (
            DELETE FROM {claims} WHERE {is_settled}
        )
        SELECT {NO_FLUSH}, (SELECT count(*) FROM messages) FROM settled"
    );
    store
        .fetch_one(SETTLE, statement(store, sql), |_| Ok(()))
        .await
}
