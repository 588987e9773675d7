//! MySQL and MariaDB have sessions that can be cancelled, and no notifications.

use super::{
    super::{
        connections::{ConnectionSql, NotificationMethod},
        sessions::SessionSql,
    },
    MySql,
    sessions::MySqlSessions,
};

impl ConnectionSql for MySql {
    fn sessions(&self) -> Option<&'static dyn SessionSql> {
        Some(&MySqlSessions)
    }

    fn notification_method(&self) -> Option<NotificationMethod> {
        None
    }
}
