//! Reads the settings that a session of the handlers' pool has before a transaction changes them.
//!
//! Without that knowledge, each handler's transaction needs queries that read the settings. The server would plan those
//! queries anew for each message.

use std::time::Duration;

use sea_orm::{ConnectionTrait, DatabaseConnection, DbErr, Statement};

use crate::db::{dialect::KeeperForm, rows::read_all};

#[derive(Debug, Clone, Copy)]
pub(crate) struct SessionDefaults {
    /// The time after which the server ends an idle transaction, or [`Duration::MAX`]. A handler's transaction keeps this limit
    /// if its own is longer.
    pub(crate) idle_limit: Duration,
    /// A hook of the user's pool can discard prepared statements.
    pub(crate) keeper: KeeperForm,
}

impl SessionDefaults {
    /// Runs the dialect's `query`, after the hooks of the user's pool.
    pub(super) async fn read(db: &DatabaseConnection, query: &str) -> Result<Option<Self>, DbErr> {
        let statement = Statement::from_string(db.get_database_backend(), query);
        let rows = db.query_all_raw(statement).await?;
        let mut found = read_all(&rows, |row| {
            Ok(Self {
                idle_limit: match row.get("micros")? {
                    Duration::ZERO => Duration::MAX,
                    limit => limit,
                },
                keeper: match row.get("is_prepared")? {
                    true => KeeperForm::Prepared,
                    false => KeeperForm::Text,
                },
            })
        })?;
        Ok(found.pop())
    }

    /// Returns what holds for a pool that has this new session, and the sessions of `earlier`.
    pub(super) fn beside(self, earlier: Option<Self>) -> Self {
        match earlier.map(|earlier| earlier.keeper) {
            Some(keeper @ KeeperForm::Text) => Self { keeper, ..self },
            _ => self,
        }
    }
}
