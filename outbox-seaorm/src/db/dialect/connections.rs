//! The features of a database that outbox's own connections use: control over sessions, and notifications.

use super::sessions::SessionSql;

/// The part of a dialect that the pools and the listener for notifications use.
pub(crate) trait ConnectionSql {
    /// Returns a query with a row if the session has prepared `sql` under a name of sqlx. `sql` has no quotes. `None` if
    /// the database's poolers do not pass such statements on.
    fn find_prepared_statement(&self, _sql: &str) -> Option<String> {
        None
    }

    /// Returns the SQL for the server's sessions, or `None` if the database has no server.
    fn sessions(&self) -> Option<&'static dyn SessionSql>;

    /// Returns the way in which a process learns of the commits of other processes, or `None` if it has to poll.
    fn notification_method(&self) -> Option<NotificationMethod>;
}

/// The mechanism that a database offers for notifications.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NotificationMethod {
    /// The process that commits sends `NOTIFY`, and the others `LISTEN`.
    ListenNotify,
    /// Each process watches the database's counter of commits. No process sends anything.
    CommitCounter,
}
