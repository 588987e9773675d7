//! Keeps a delivery from changing the database on another server than the one that has its claim.
//!
//! After a failover, the database can lack the delivery's effect, or those of its key's earlier messages, and its number
//! can belong to another message. A pooler hides the failover, so the check travels with the delivery's own statements.

use std::sync::atomic::Ordering;

use outbox_core::{
    broker::ServerMark,
    error::{StoreError, StoreErrorKind},
};

use super::{
    Db,
    dialect::{Fragment, sql},
    error::refused,
};

const IDENTIFY: &str = "identify the database's server";

impl Db {
    /// Returns the server that this process has last seen.
    pub(crate) fn known_server(&self) -> Option<ServerMark> {
        Some(ServerMark(self.server_mark.load(Ordering::Relaxed))).filter(|mark| mark.0 != 0)
    }

    /// Asks which server has the database now, and remembers it.
    pub(crate) async fn note_server(&self) -> Result<Option<ServerMark>, StoreError> {
        if let Some(mark) = self.dialect().server_mark() {
            let select = self.statement(sql!("SELECT {mark} AS mark"));
            let found = self.fetch_one(IDENTIFY, select, |row| row.get("mark"));
            self.server_mark
                .store(found.await?.unwrap_or_default(), Ordering::Relaxed);
        }
        Ok(self.known_server())
    }

    /// Returns an SQL condition that is true on the server `expected`, and fails on each other one.
    pub(crate) fn is_on_server(&self, expected: Option<ServerMark>) -> Fragment {
        match self.dialect().server_mark().zip(expected) {
            Some((mark, ServerMark(expected))) => self.dialect().or_fail(
                &sql!("{mark} = {expected}"),
                "the database has crashed or failed over",
            ),
            None => sql!("1 = 1"),
        }
    }

    /// Returns whether the server has changed, after a statement with [`is_on_server`](Self::is_on_server) has failed.
    pub(crate) async fn has_left_server(
        &self,
        expected: Option<ServerMark>,
        error: &StoreError,
    ) -> bool {
        /// PostgreSQL's code for a missing setting, and MySQL's codes for a subquery with several rows.
        const FAILED_CHECK: [&str; 3] = ["42704", "21000", "1242"];
        let code = super::error::cause(error).and_then(|cause| cause.code());
        expected.is_some()
            && code.is_some_and(|code| FAILED_CHECK.contains(&code))
            && self
                .note_server()
                .await
                .is_ok_and(|present| present != expected)
    }
}

pub(crate) fn server_changed(operation: &'static str) -> StoreError {
    let message = "the message was fetched before that, and is delivered again";
    refused(StoreErrorKind::ServerChanged, operation, message)
}
