//! PostgreSQL has sessions that can be cancelled, and delivers notifications to connections that listen.

use super::{
    super::{
        connections::{ConnectionSql, NotificationMethod},
        sessions::SessionSql,
    },
    Postgres,
    sessions::PostgresSessions,
};

impl ConnectionSql for Postgres {
    fn sessions(&self) -> Option<&'static dyn SessionSql> {
        Some(&PostgresSessions)
    }

    fn notification_method(&self) -> Option<NotificationMethod> {
        Some(NotificationMethod::ListenNotify)
    }
}
