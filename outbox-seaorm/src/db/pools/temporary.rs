//! The tables of one test.

use std::{sync::mpsc, thread, time::Duration};

use sea_orm::{ConnectionTrait, DatabaseConnection, DbErr};
use tokio::runtime;

use super::driver;

/// The removal can wait for a transaction that only the dropping thread can roll back. It then continues in the background.
const WAIT: Duration = Duration::from_secs(2);

/// Drops tables when it is dropped, also after a failed assertion.
pub(crate) struct TemporaryTables {
    pub(crate) db: DatabaseConnection,
    /// Quoted.
    pub(crate) names: Vec<String>,
}

/// Uses a new connection, because the test's pool can be closed.
async fn remove(user: &DatabaseConnection, names: &[String]) -> Result<(), DbErr> {
    let db = driver::derive(user, 1, "test", None);
    let separator = if driver::is_sqlite(&db) {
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
        let (db, names) = (self.db.clone(), std::mem::take(&mut self.names));
        let (done, removed) = mpsc::channel();
        // The test's tokio runtime can be shutting down. After an error, the tables stay, and disturb no other test.
        let _ = thread::Builder::new().spawn(move || {
            if let Ok(runtime) = runtime::Builder::new_current_thread().enable_all().build() {
                let _ = done.send(runtime.block_on(remove(&db, &names)));
            }
        });
        let _ = removed.recv_timeout(WAIT);
    }
}
