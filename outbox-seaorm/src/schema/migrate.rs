//! Creates and updates the tables. A lock makes sure that only one process does this at a time.

use std::{
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::BoxFuture;
use outbox_core::{
    error::{StoreError, StoreErrorKind},
    failpoint::Failpoint,
};
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbBackend, DbErr, RuntimeErr, Statement};

use super::{
    inspect,
    steps::{self, Step},
    upgrades::{Sql, UPGRADES, Upgrade},
};
use crate::{
    SeaOrm, SeaOrmBuilder,
    db::{
        dialect::{self, Dialect},
        error::{failed, refused},
        guard,
        pools::PoolRole,
        public_access,
        retry::retried,
        row_security,
        tables::{Table, Tables},
    },
};

const MIGRATE: &str = "migrate the tables";
const CHECK: &str = "check the tables";
/// How long a migration waits while the database is busy, for example with another migration.
const TIMEOUT: Duration = Duration::from_secs(60);

/// What one transaction of a migration does.
#[derive(Clone, Copy)]
enum Work<'a> {
    /// Creates the tables of these steps, in their latest version.
    Create(&'a [&'a Step<'a>], &'a [Upgrade]),
    Change(&'a Sql),
}

impl SeaOrm {
    /// Creates missing tables, and updates tables of an older version.
    ///
    /// Updates only add to the tables, so processes of older releases continue to work. After a crash, the next call
    /// continues the update. Only on SQLite does a new index block writers while it is built. On PostgreSQL, it needs a second connection.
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
    /// A table of the application, or of another schema on the `search_path`, has one of outbox's names. The database refused
    /// a statement. A locked table or another migration was in the way for a minute.
    #[must_use = "futures do nothing unless you `.await` them"]
    pub fn migrate(&self) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(self.migrate_to(UPGRADES))
    }

    pub(crate) async fn migrate_to(&self, upgrades: &[Upgrade]) -> Result<(), StoreError> {
        self.check_connection(MIGRATE)?;
        let steps = self.while_busy(|| pending(self, MIGRATE, upgrades)).await?;
        if steps.is_empty() {
            return Ok(());
        }
        // New tables have no other users, so they are completed together.
        let is_new = |step: &&Step<'_>| {
            steps
                .iter()
                .any(|other| other.version == 1 && other.table == step.table)
        };
        let (new, changes): (Vec<_>, Vec<_>) = steps.iter().partition(is_new);
        if !new.is_empty() {
            self.while_busy(|| self.run_locked(Work::Create(&new, upgrades)))
                .await?;
        }
        // A transaction that has locked several tables could deadlock with the application.
        for step in changes {
            self.while_busy(|| self.run_locked(Work::Change(&step.sql)))
                .await?;
        }
        self.is_one_database(MIGRATE).await
    }

    async fn while_busy<T, F>(&self, work: impl Fn() -> F) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        let began = Instant::now();
        loop {
            match work().await {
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

    async fn run_locked(&self, work: Work<'_>) -> Result<(), StoreError> {
        let (dialect, tables) = (self.dialect(), self.tables());
        let pools = &self.connections;
        if let Some(prepare) = dialect.migration_setup() {
            async {
                pools
                    .acquire(PoolRole::System)
                    .await?
                    .execute_unprepared(prepare)
                    .await
            }
            .await
            .map_err(|error| failed(MIGRATE, &error))?;
        }
        // A frozen process loses the migration's lock while the others still wait for it.
        let settings = dialect.transaction_settings(TIMEOUT / 2, true);
        let tx = guard::begin_plain(Arc::clone(pools), settings)
            .await
            .map_err(|error| failed(MIGRATE, &error))?;
        let migrated = async {
            dialect.lock_migrations(&tx, tables).await?;
            let done = match work {
                Work::Create(steps, upgrades) => {
                    let is_new = |table: &Table| steps.iter().any(|step| step.table == table);
                    apply(&tx, dialect, tables, upgrades, is_new).await
                }
                Work::Change(sql) => self.change(&tx, sql).await,
            };
            dialect.unlock_migrations(&tx, tables).await?;
            done
        };
        let mut migrated = migrated.await;
        if let Some(reset) = dialect.reset_settings() {
            migrated = migrated.and(tx.execute_unprepared(reset).await.map(drop));
        }
        match migrated {
            Ok(()) => guard::uncancelled(tx.commit())
                .await
                .map_err(|error| failed(MIGRATE, &error)),
            Err(error) => {
                let _ = tx.rollback().await;
                Err(failed(MIGRATE, &error))
            }
        }
    }

    /// Changes a table that is in use. `tx` holds the lock of migrations.
    async fn change(&self, tx: &DatabaseTransaction, sql: &Sql) -> Result<(), DbErr> {
        if is_done(tx, sql).await? {
            return Ok(());
        }
        if sql.concurrent.is_empty() {
            return run_upgrade(tx, &sql.statements).await;
        }
        let outside = self.connections.acquire(PoolRole::Handlers).await?;
        let mut running = pin!(run_upgrade(&outside, &sql.concurrent));
        loop {
            // The server ends an idle transaction. This also releases the snapshot of its last query, for which the index would wait.
            tx.execute_unprepared("SELECT 1").await?;
            if let Ok(done) = tokio::time::timeout(TIMEOUT / 6, &mut running).await {
                return done;
            }
        }
    }

    /// The statements that [`migrate`](Self::migrate) runs on an empty database, as a script.
    #[must_use]
    pub fn migration_sql(&self) -> String {
        steps::script(self.dialect(), self.tables(), UPGRADES)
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
    /// builder is not used. Unlike [`SeaOrm::migrate`], it does not limit the wait for the lock of a table, and on PostgreSQL a new index
    /// blocks writers while it is built.
    ///
    /// ```
    /// # extern crate outbox_seaorm as outbox;
    /// use outbox::SeaOrm;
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
        apply(connection, dialect, &tables, UPGRADES, |_| true).await
    }
}

fn refuse(message: String) -> DbErr {
    DbErr::Exec(RuntimeErr::Internal(message))
}

/// Runs the missing steps of the chosen tables. No other migration may run at the same time.
async fn apply(
    connection: &impl ConnectionTrait,
    dialect: &dyn Dialect,
    tables: &Tables,
    upgrades: &[Upgrade],
    is_chosen: impl Fn(&Table) -> bool,
) -> Result<(), DbErr> {
    let pending = inspect::pending(connection, dialect, tables, upgrades).await?;
    for step in pending.map_err(refuse)? {
        if is_chosen(step.table) && !is_done(connection, &step.sql).await? {
            for statement in &step.sql.statements {
                connection.execute_unprepared(statement).await?;
            }
        }
    }
    Ok(())
}

async fn is_done(connection: &impl ConnectionTrait, sql: &Sql) -> Result<bool, DbErr> {
    let Some(query) = &sql.is_done else {
        return Ok(false);
    };
    let query = Statement::from_string(connection.get_database_backend(), query);
    Ok(!connection.query_all_raw(query).await?.is_empty())
}

async fn run_upgrade(
    connection: &impl ConnectionTrait,
    statements: &[String],
) -> Result<(), DbErr> {
    for statement in statements {
        connection.execute_unprepared(statement).await?;
        Failpoint::after(|| format!("upgrade: {statement}")).passed();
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
            "{what} missing or older than this build: call `bus.migrate()`. For new tables, you can also run the script of `SeaOrm::migration_sql`"
        );
        return Err(refused(StoreErrorKind::Schema, CHECK, message));
    }
    store.is_one_database(CHECK).await?;
    // A catalog that cannot be read must not prevent the start.
    for warning in public_access::warnings(store).await.unwrap_or_default() {
        tracing::warn!("{warning}");
    }
    let system = store.connections.acquire(PoolRole::System).await;
    let system = system.map_err(|error| failed(CHECK, &error))?;
    match dialect
        .check_requirements(&system, tables)
        .await
        .map_err(|error| failed(CHECK, &error))?
    {
        Ok(()) => Ok(()),
        Err(message) => Err(refused(StoreErrorKind::Configuration, CHECK, message)),
    }
}
