//! SQLite has no sessions. Its counter of commits serves as a notification.

use super::{
    super::{
        connections::{ConnectionSql, NotificationMethod},
        sessions::SessionSql,
    },
    Sqlite,
};

impl ConnectionSql for Sqlite {
    fn sessions(&self) -> Option<&'static dyn SessionSql> {
        None
    }

    fn notification_method(&self) -> Option<NotificationMethod> {
        Some(NotificationMethod::CommitCounter)
    }
}
