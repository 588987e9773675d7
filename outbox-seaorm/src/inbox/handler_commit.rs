//! Protects against a handler's own COMMIT, which would save the inbox row before the handler has finished.
//!
//! On PostgreSQL, outbox makes such a COMMIT fail. It declares a cursor `WITH HOLD` whose query raises an error, and
//! PostgreSQL runs the query of each such open cursor at COMMIT. outbox closes the cursor before its own COMMIT.
//!
//! The other databases cannot refuse a COMMIT. There, inbox rows are inserted as *unfinished*, and marked as finished
//! after the handler has returned. A redelivery that finds an unfinished row is then not mistaken for a duplicate.
//!
//! The statements of this module have no parameters, so they can share the round trips that set and release the
//! [guard](crate::db::guard).

use outbox_core::{broker::ServerMark, store::InboxWriter};
use uuid::Uuid;

use crate::{
    SeaOrm,
    db::{
        dialect::{Column, Fragment, literal, sql},
        guard::RELEASE,
    },
};

/// The most ids in one UPDATE. With a very long list, MySQL would scan the index.
const ROWS_PER_UPDATE: usize = 100;

/// Returns whether the database refuses a handler's own COMMIT. If not, new inbox rows begin as unfinished.
pub(crate) fn is_prevented(store: &SeaOrm) -> bool {
    store.dialect().commit_blocker().is_some()
}

/// Returns the column `unfinished` for a row that is finished at once. Its INSERT fails on another [server](crate::db::failover).
pub(super) fn finished_on(store: &SeaOrm, server: Option<ServerMark>) -> Column {
    let value = match server {
        Some(_) => sql!("CASE WHEN {store.is_on_server(server)} THEN 0 END"),
        None => sql!("0"),
    };
    Column::constant("unfinished", value)
}

/// Returns the first statements of an inbox transaction. They check the [server](crate::db::failover), limit how long the
/// transaction may be idle, remember the search path and the role, make a handler's own COMMIT fail where that is
/// possible, and set the [guard savepoint](crate::db::guard).
pub(crate) fn after_begin(store: &SeaOrm, writer: &InboxWriter) -> String {
    // If the writer's previous transaction has failed, the writer still lists that transaction's unfinished rows. This
    // call empties the list.
    writer.take_unfinished();
    let dialect = store.dialect();
    let defaults = store.connections.session_defaults();
    let session_limit = defaults.map(|defaults| defaults.idle_limit);
    let limit_idle = writer
        .idle_limit()
        .and_then(|idle| dialect.limit_idle(idle, session_limit));
    let check_server = writer.server().map(|server| {
        sql!("SELECT 1 FROM (SELECT 1) AS one WHERE NOT ({store.is_on_server(Some(server))})")
            .into_text()
    });
    let mut statements = Vec::new();
    statements.extend(check_server.as_deref());
    statements.extend(limit_idle.as_deref());
    statements.extend(store.handling_keeper().map(|keeper| keeper.save));
    statements.extend(dialect.commit_blocker().map(|blocker| blocker.block));
    statements.push(store.handling_guard());
    statements.join("; ")
}

/// Returns the last statements of an inbox transaction. The first of them fails if the transaction has ended.
pub(crate) fn before_commit(store: &SeaOrm, writer: &InboxWriter) -> String {
    let dialect = store.dialect();
    let mut statements = match dialect.commit_blocker() {
        Some(blocker) => format!("{RELEASE}; {}", blocker.unblock),
        None => format!("{RELEASE}{}", finish_rows(store, writer)),
    };
    if let Some(keeper) = store.handling_keeper() {
        statements.extend(["; ", keeper.restore_at_commit]);
    }
    statements
}

/// Returns the statements that mark the inbox rows of `writer` as finished. Until then, a row proves no effect, because
/// a handler's own COMMIT can have saved it early.
///
/// Each statement begins with a semicolon, so that the result can be appended to another statement.
pub(crate) fn finish_rows(store: &SeaOrm, writer: &InboxWriter) -> String {
    let backend = store.dialect().backend();
    let inbox = &store.tables().inbox;
    let hint = store.dialect().finish_rows_hint();
    let update = |ids: &[Uuid]| {
        let ids = Fragment::join(ids.iter().map(|id| literal::id(backend, *id)), ", ");
        let consumer = literal::text(backend, &store.service.qualify(writer.consumer()));
        let update = sql!(
            "; UPDATE {inbox}{hint} SET unfinished = 0 WHERE message_id IN ({ids}) AND consumer = {consumer}"
        );
        update.into_text()
    };
    writer
        .take_unfinished()
        .chunks(ROWS_PER_UPDATE)
        .map(update)
        .collect()
}
