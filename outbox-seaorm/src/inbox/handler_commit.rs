//! Protection against a handler's own COMMIT, which would save the inbox row before the handler has finished.
//!
//! On PostgreSQL, a cursor makes that COMMIT fail. The other databases cannot refuse it. Their inbox rows are inserted as
//! unfinished, and marked as finished after the handler has returned. So a redelivery is not taken for a duplicate.
//!
//! The statements have no parameters, so they share the round trips of the [guard](crate::db::guard).

use outbox_core::store::InboxWriter;
use sea_orm::DbBackend;

use crate::{
    SeaOrm,
    db::{dialect::literal, guard::RELEASE},
};

/// A COMMIT runs the query of each open cursor `WITH HOLD`. This query fails, and its error shows the text.
const PREVENT_COMMIT: &str = "DECLARE outbox_no_commit NO SCROLL CURSOR WITH HOLD FOR \
    SELECT current_setting('outbox: a handler must not send COMMIT')";
const ALLOW_COMMIT: &str = "CLOSE outbox_no_commit";
/// MySQL scans the index for a very long list.
const ROWS_PER_UPDATE: usize = 100;

pub(crate) fn is_prevented(store: &SeaOrm) -> bool {
    store.dialect().backend() == DbBackend::Postgres
}

/// The first statements of an inbox transaction.
pub(crate) fn after_begin(store: &SeaOrm, writer: &InboxWriter) -> String {
    // The writer's previous transaction may have failed.
    writer.take_unfinished();
    let session_limit = store.connections.session_idle_limit();
    let limit = writer
        .idle_limit()
        .and_then(|idle| store.dialect().limit_idle(idle, session_limit));
    let statements = [
        limit.as_deref(),
        is_prevented(store).then_some(PREVENT_COMMIT),
        Some(store.handling_guard()),
    ];
    Vec::from_iter(statements.into_iter().flatten()).join("; ")
}

/// The last statements of an inbox transaction. The first of them fails if the transaction has ended.
pub(crate) fn before_commit(store: &SeaOrm, writer: &InboxWriter) -> String {
    if is_prevented(store) {
        return format!("{RELEASE}; {ALLOW_COMMIT}");
    }
    format!("{RELEASE}{}", finish_rows(store, writer))
}

/// The statements that mark the rows of `writer` as finished, each after a semicolon.
pub(crate) fn finish_rows(store: &SeaOrm, writer: &InboxWriter) -> String {
    let (backend, inbox) = (store.dialect().backend(), &store.tables().inbox);
    // A scan of a small table would wait for the rows of other transactions.
    let hint = match backend {
        DbBackend::MySql => " FORCE INDEX (PRIMARY)",
        _ => "",
    };
    let update = |ids: &[_]| {
        let ids: Vec<_> = ids.iter().map(|id| literal::id(backend, *id)).collect();
        format!(
            "; UPDATE {inbox}{hint} SET unfinished = 0 WHERE message_id IN ({}) AND consumer = {}",
            ids.join(", "),
            literal::text(backend, &store.service.qualify(writer.consumer()))
        )
    };
    writer
        .take_unfinished()
        .chunks(ROWS_PER_UPDATE)
        .map(update)
        .collect()
}
