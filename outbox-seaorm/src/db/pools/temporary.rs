//! Removes the tables of a test when the test ends.

use crate::db::upstream::sqlx_pool;
use std::{sync::mpsc, thread, time::Duration};

use sea_orm::{ConnectionTrait, DatabaseConnection, DbErr};
use tokio::runtime;

/// How long `drop` waits for the removal, which then continues in the background. The removal can be blocked by a
/// transaction that only the dropping thread can roll back.
const WAIT: Duration = Duration::from_secs(2);

/// Removes tables from the database when this value is dropped, also after a failed assertion.
pub(crate) struct TemporaryTables {
    pub(crate) db: DatabaseConnection,
    /// The names of the tables, quoted for SQL.
    pub(crate) names: Vec<String>,
}

/// Removes the tables over a new connection, because the test may have closed its pool.
async fn remove(user: &DatabaseConnection, names: &[String]) -> Result<(), DbErr> {
    let db = sqlx_pool::derive(user, 1, "test", None);
    let separator = if sqlx_pool::is_sqlite(&db) {
        "; DROP TABLE IF EXISTS "
    } else {
        ", "
    };
    db.execute_unprepared(&format!("DROP TABLE IF EXISTS {}", names.join(separator)))
        .await?;
    db.close().await
}

impl Drop for TemporaryTables {
    fn drop(&mut self) {
        let db = self.db.clone();
        let names = std::mem::take(&mut self.names);
        let (done, removed) = mpsc::channel();
        // The removal gets a thread and a runtime, because the test's runtime may be shutting down. Errors are ignored,
        // because tables that stay disturb no other test.
        let _ = thread::Builder::new().spawn(move || {
            if let Ok(runtime) = runtime::Builder::new_current_thread().enable_all().build() {
                let _ = done.send(runtime.block_on(remove(&db, &names)));
            }
        });
        let _ = removed.recv_timeout(WAIT);
    }
}
