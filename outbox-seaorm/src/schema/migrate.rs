//! Creates and updates the tables. A lock makes sure that only one process does this at a time.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::BoxFuture;
use outbox_core::error::{StoreError, StoreErrorKind};
use sea_orm::{ConnectionTrait, DbBackend, DbErr, RuntimeErr};

use super::{
    inspect,
    steps::{self, Step, UPGRADES, Upgrade},
};
use crate::{
    SeaOrm, SeaOrmBuilder,
    db::{
        dialect::{self, Dialect},
        error::{failed, refused},
        guard,
        pools::Role,
        public_access,
        retry::retried,
        row_security,
        tables::Tables,
    },
};

const MIGRATE: &str = "migrate the tables";
const CHECK: &str = "check the tables";
/// How long a migration waits while the database is busy, for example with another migration.
const TIMEOUT: Duration = Duration::from_secs(60);

impl SeaOrm {
    /// Creates missing tables, and updates tables of an older version.
    ///
    /// Updates only add to the tables, so processes of older builds continue to work.
    ///
    /// Several processes can call this at the same time: a lock in the database makes them wait for each other. If the
    /// tables are up to date, it changes nothing, and needs no right to create tables. On SQLite it switches the file
    /// to WAL mode.
    ///
    /// A statement that waits for a table's lock also blocks the table's writers. So each wait is limited to 1.2 s on
    /// PostgreSQL and 1 s on MySQL. The migration then pauses, and tries again.
    ///
    /// # Errors
    ///
    /// A table of the application, of another schema on the `search_path`, or of a build before version 1 has one of
    /// outbox's names. The database refused a statement, or a table was locked for a minute.
    #[must_use = "futures do nothing unless you `.await` them"]
    pub fn migrate(&self) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(self.migrate_to(UPGRADES))
    }

    pub(crate) async fn migrate_to(&self, upgrades: &[Upgrade]) -> Result<(), StoreError> {
        self.check_connection(MIGRATE)?;
        let began = Instant::now();
        loop {
            match self.migrate_now(upgrades).await {
                Err(error) if error.kind() == StoreErrorKind::Busy && began.elapsed() < TIMEOUT => {
                    let pause = Duration::from_millis(match self.dialect().backend() {
                        // SQLite does not wait for others when it changes the mode of a file.
                        DbBackend::Sqlite => fastrand::u64(5..=50),
                        _ => fastrand::u64(3000..=5000),
                    });
                    tokio::time::sleep(pause).await;
                }
                done => return done,
            }
        }
    }

    async fn migrate_now(&self, upgrades: &[Upgrade]) -> Result<(), StoreError> {
        let (dialect, tables) = (self.dialect(), self.tables());
        let pools = &self.connections;
        if pending(self, MIGRATE, upgrades).await?.is_empty() {
            return Ok(());
        }
        if let Some(prepare) = dialect.prepare() {
            async {
                pools
                    .acquire(Role::System)
                    .await?
                    .execute_unprepared(prepare)
                    .await
            }
            .await
            .map_err(|error| failed(MIGRATE, &error))?;
        }
        // Only settings that end with the transaction. MySQL commits each DDL statement, so it keeps no table locked.
        let settings = dialect
            .settings(TIMEOUT, true)
            .filter(|_| dialect.reset_settings().is_none());
        let tx = guard::begin_plain(Arc::clone(pools), settings)
            .await
            .map_err(|error| failed(MIGRATE, &error))?;
        let migrated = async {
            dialect.lock(&tx, tables).await?;
            let done = apply(&tx, dialect, tables, upgrades).await;
            dialect.unlock(&tx, tables).await?;
            done
        };
        match migrated.await {
            Ok(()) => {
                guard::uncancelled(tx.commit())
                    .await
                    .map_err(|error| failed(MIGRATE, &error))?;
                self.is_one_database(MIGRATE).await
            }
            Err(error) => {
                let _ = tx.rollback().await;
                Err(failed(MIGRATE, &error))
            }
        }
    }

    /// The statements that [`migrate`](Self::migrate) runs on an empty database, as a script.
    #[must_use]
    pub fn migration_sql(&self) -> String {
        steps::script(self.dialect(), self.tables())
    }

    /// With some spellings of a SQLite database in memory each connection has its own.
    async fn is_one_database(&self, operation: &'static str) -> Result<(), StoreError> {
        if self.dialect().backend() != DbBackend::Sqlite || self.connections.shared() {
            return Ok(());
        }
        let pending = inspect::pending(
            self.connections.user(),
            self.dialect(),
            self.tables(),
            UPGRADES,
        )
        .await;
        if pending
            .map_err(|error| failed(operation, &error))?
            .is_ok_and(|steps| steps.is_empty())
        {
            return Ok(());
        }
        let message = "each connection opens a separate database: use `sqlite::memory:`, which all connections share";
        Err(refused(StoreErrorKind::Configuration, operation, message))
    }
}

impl SeaOrmBuilder {
    /// Creates or updates the tables on `connection`, for use in your own migrations. It takes no lock. When a newer
    /// release of outbox changes the tables, add another migration that calls this method again. The connection of the
    /// builder is not used. Unlike [`SeaOrm::migrate`], it does not limit the wait for the lock of a table.
    ///
    /// ```
    /// use outbox_seaorm::SeaOrm;
    /// use sea_orm::{ConnectionTrait, DatabaseConnection, DbErr};
    ///
    /// /// `MigrationTrait::up` calls this with `manager.get_connection()`.
    /// async fn up(connection: &impl ConnectionTrait) -> Result<(), DbErr> {
    ///     SeaOrm::builder(DatabaseConnection::default()).prefix("shop_").migrate_with(connection).await
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// A table of the application has one of outbox's names, the database refused a statement, or its
    /// feature of this crate is not enabled.
    pub async fn migrate_with(&self, connection: &impl ConnectionTrait) -> Result<(), DbErr> {
        let backend = connection.get_database_backend();
        let dialect = dialect::of(backend)
            .ok_or_else(|| refuse(format!("the feature of {backend:?} is not enabled")))?;
        let tables =
            Tables::new(self.names(), backend).map_err(|error| refuse(error.to_string()))?;
        apply(connection, dialect, &tables, UPGRADES).await
    }
}

fn refuse(message: String) -> DbErr {
    DbErr::Exec(RuntimeErr::Internal(message))
}

/// Runs the steps that are missing. No other migration may run at the same time.
async fn apply(
    connection: &impl ConnectionTrait,
    dialect: &dyn Dialect,
    tables: &Tables,
    upgrades: &[Upgrade],
) -> Result<(), DbErr> {
    let pending = inspect::pending(connection, dialect, tables, upgrades).await?;
    for step in pending.map_err(refuse)? {
        for statement in &step.statements {
            connection.execute_unprepared(statement).await?;
        }
    }
    Ok(())
}

/// The steps that are missing. Refuses a table that has one of our names, and is not of this installation.
async fn pending<'a>(
    store: &'a SeaOrm,
    operation: &'static str,
    upgrades: &[Upgrade],
) -> Result<Vec<Step<'a>>, StoreError> {
    let (dialect, tables) = (store.dialect(), store.tables());
    // The first question to the database, so its connections may be dead.
    let found = retried(&store.connections, |db| async move {
        inspect::pending(&db, dialect, tables, upgrades).await
    });
    let found = found.await.map_err(|error| failed(operation, &error))?;
    found.map_err(|conflict| refused(StoreErrorKind::Configuration, operation, conflict))
}

/// Checks version and server.
pub(crate) async fn check(store: &SeaOrm) -> Result<(), StoreError> {
    store.check_connection(CHECK)?;
    let (dialect, tables) = (store.dialect(), store.tables());
    // First, because hidden versions would look like missing tables.
    if let Some(message) = row_security::check(store).await? {
        return Err(refused(StoreErrorKind::Configuration, CHECK, message));
    }
    if let Some(Step { table, .. }) = pending(store, CHECK, UPGRADES).await?.first() {
        let what = match **table == tables.migration {
            true => "the tables are".to_owned(),
            false => format!("the table {table} is"),
        };
        let message = format!(
            "{what} missing or older than this build: call `bus.migrate()`, or run the script of `SeaOrm::migration_sql`"
        );
        return Err(refused(StoreErrorKind::Schema, CHECK, message));
    }
    store.is_one_database(CHECK).await?;
    // A catalog that cannot be read must not prevent the start.
    for warning in public_access::warnings(store).await.unwrap_or_default() {
        tracing::warn!("{warning}");
    }
    let system = store.connections.acquire(Role::System).await;
    let system = system.map_err(|error| failed(CHECK, &error))?;
    match dialect
        .requirements(&system, tables)
        .await
        .map_err(|error| failed(CHECK, &error))?
    {
        Ok(()) => Ok(()),
        Err(message) => Err(refused(StoreErrorKind::Configuration, CHECK, message)),
    }
}
