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
    fn find_prepared_statement(&self, sql: &str) -> Option<String> {
        Some(format!(
            "SELECT 1::bigint AS id FROM pg_prepared_statements WHERE name LIKE 'sqlx%' AND statement = '{sql}'"
        ))
    }

    fn sessions(&self) -> Option<&'static dyn SessionSql> {
        Some(&PostgresSessions)
    }

    fn notification_method(&self) -> Option<NotificationMethod> {
        Some(NotificationMethod::ListenNotify)
    }
}
