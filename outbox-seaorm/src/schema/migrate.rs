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
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbErr, RuntimeErr, Statement};

use super::{
    inspect,
    steps::{self, MigrationStep},
    upgrades::{UPGRADES, Upgrade},
};
use crate::{
    SeaOrm, SeaOrmBuilder,
    db::{
        dialect::{self, Dialect, Durability, StepSql},
        driver::{AnyTransaction, SqlLibrary},
        error::{failed, refused},
        guard, pooler,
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

/// The work of one transaction of a migration.
#[derive(Clone, Copy)]
enum MigrationWork<'a> {
    /// Creates the tables of `steps`, in their latest version.
    Create {
        steps: &'a [&'a MigrationStep<'a>],
        upgrades: &'a [Upgrade],
    },
    /// Runs one step on a table that is in use.
    Change(&'a StepSql),
    /// Revokes the rights of anonymous roles on the existing tables.
    Revoke,
}

impl SeaOrm {
    /// Creates missing tables, and updates tables of an older version.
    ///
    /// Updates only add to the tables, so processes of older releases continue to work. After a crash, the next call
    /// continues the update. Only on SQLite does a new index block writers while it is built. On PostgreSQL, building
    /// an index needs a second connection.
    ///
    /// Each call revokes the rights of `PUBLIC` and of anonymous roles on the tables, as far as its user may do so. The start
    /// refuses rights that remain.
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
    /// A table of the application, or of another schema on the `search_path`, has one of outbox's names. Or outbox cannot
    /// work with the server or its pooler. Or the database refused a statement, or a locked table or another migration was
    /// in the way for a minute.
    #[must_use = "futures do nothing unless you `.await` them"]
    pub fn migrate(&self) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(self.migrate_to(UPGRADES))
    }

    pub(crate) async fn migrate_to(&self, upgrades: &[Upgrade]) -> Result<(), StoreError> {
        self.check_connection(MIGRATE)?;
        self.while_busy(|| check_server(self, MIGRATE)).await?;
        let steps = self.while_busy(|| pending(self, MIGRATE, upgrades)).await?;
        if steps.is_empty() {
            return self.revoke_public_access().await;
        }
        // Nothing uses the new tables yet, so one transaction can run all their steps.
        let is_for_new_table = |step: &&MigrationStep<'_>| {
            steps
                .iter()
                .any(|other| other.version == 1 && other.table == step.table)
        };
        let (new, changes): (Vec<_>, Vec<_>) = steps.iter().partition(is_for_new_table);
        if !new.is_empty() {
            let work = MigrationWork::Create {
                steps: &new,
                upgrades,
            };
            self.while_busy(|| self.run_locked(work)).await?;
        }
        // Each change has its own transaction, because one that has locked several tables could deadlock with the
        // application.
        for step in changes {
            let work = MigrationWork::Change(&step.sql);
            self.while_busy(|| self.run_locked(work)).await?;
        }
        self.revoke_public_access().await?;
        self.check_one_database(MIGRATE).await
    }

    /// Takes the lock of migrations only if there is something to revoke, so that a restart waits for nothing.
    async fn revoke_public_access(&self) -> Result<(), StoreError> {
        let grants = self.while_busy(|| public_access::find(self)).await?;
        if !grants.iter().any(|grant| grant.is_revocable) {
            return Ok(());
        }
        self.while_busy(|| self.run_locked(MigrationWork::Revoke))
            .await
    }

    /// Runs `work`, and repeats it while the database is busy, for up to [`TIMEOUT`].
    async fn while_busy<T, F>(&self, work: impl Fn() -> F) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        let began = Instant::now();
        loop {
            match work().await {
                Err(error) if error.kind() == StoreErrorKind::Busy && began.elapsed() < TIMEOUT => {
                    let millis = fastrand::u64(self.dialect().migration_pause_millis());
                    tokio::time::sleep(Duration::from_millis(millis)).await;
                }
                done => return done,
            }
        }
    }

    /// Runs `work` in a transaction that holds the lock of migrations.
    async fn run_locked(&self, work: MigrationWork<'_>) -> Result<(), StoreError> {
        let dialect = self.dialect();
        let tables = self.tables();
        let pools = &self.connections;
        if let Some(setup) = dialect.migration_setup() {
            let set_up = async {
                let connection = pools.acquire(PoolRole::System).await?;
                connection.execute_unprepared(setup).await
            };
            set_up.await.map_err(|error| failed(MIGRATE, &error))?;
        }
        // The server ends this transaction when it has been idle for half of `TIMEOUT`. So a frozen process loses the
        // lock of migrations before the waiting processes give up.
        let settings = dialect.transaction_settings(TIMEOUT / 2, Durability::Durable);
        let tx = guard::begin_plain(Arc::clone(pools), SqlLibrary::SeaOrm, settings)
            .await
            .and_then(AnyTransaction::into_sea_orm)
            .map_err(|error| failed(MIGRATE, &error))?;
        let migration = async {
            dialect.lock_migrations(&tx, tables).await?;
            let done = match work {
                MigrationWork::Create { steps, upgrades } => {
                    let is_new = |table: &Table| steps.iter().any(|step| step.table == table);
                    apply(&tx, dialect, tables, upgrades, is_new).await
                }
                MigrationWork::Change(sql) => self.change(&tx, sql).await,
                MigrationWork::Revoke => public_access::revoke(&tx, dialect, tables).await,
            };
            dialect.unlock_migrations(&tx, tables).await?;
            done
        };
        let mut migrated = migration.await;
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
    async fn change(&self, tx: &DatabaseTransaction, sql: &StepSql) -> Result<(), DbErr> {
        if is_done(tx, sql).await? {
            return Ok(());
        }
        if sql.concurrent.is_empty() {
            return run_upgrade(tx, &sql.statements).await;
        }
        let outside = self.connections.acquire(PoolRole::Handlers).await?;
        let mut running = pin!(run_upgrade(&outside, &sql.concurrent));
        loop {
            // This statement keeps the server from ending `tx` as idle. It also releases the snapshot of the previous
            // query, for which `CREATE INDEX CONCURRENTLY` would wait.
            tx.execute_unprepared("SELECT 1").await?;
            if let Ok(done) = tokio::time::timeout(TIMEOUT / 6, &mut running).await {
                return done;
            }
        }
    }

    /// Returns the statements that [`migrate`](Self::migrate) runs on an empty database, as a script. The script can
    /// run only once, because it adds columns.
    #[must_use]
    pub fn migration_sql(&self) -> String {
        steps::script(self.dialect(), self.tables(), UPGRADES)
    }

    /// Checks that the application's pool sees the tables that outbox's own connections see.
    ///
    /// With some URLs of an in-memory SQLite database, each connection opens a separate database.
    async fn check_one_database(&self, operation: &'static str) -> Result<(), StoreError> {
        if !self.dialect().has_private_databases() || self.connections.shared() {
            return Ok(());
        }
        let pending = inspect::pending(
            self.connections.user(),
            self.dialect(),
            self.tables(),
            UPGRADES,
        )
        .await
        .map_err(|error| failed(operation, &error))?;
        if pending.is_ok_and(|steps| steps.is_empty()) {
            return Ok(());
        }
        let message = "each connection opens a separate database: use `sqlite::memory:`, which all connections share";
        Err(refused(StoreErrorKind::Configuration, operation, message))
    }
}

impl SeaOrmBuilder {
    /// Creates or updates the tables on `connection`, for use in your own migrations. It takes no lock. When a newer
    /// release of outbox changes the tables, add another migration that calls this method again. The connection of the
    /// builder is not used. Unlike [`SeaOrm::migrate`], it does not limit the wait for the lock of a table, and on
    /// PostgreSQL a new index blocks writers while it is built.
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
        let dialect = dialect::require(connection.get_database_backend())?;
        let tables = Tables::new(self.names(), dialect.name_rules())
            .map_err(|error| refuse(error.to_string()))?;
        apply(connection, dialect, &tables, UPGRADES, |_| true).await
    }
}

fn refuse(message: String) -> DbErr {
    DbErr::Exec(RuntimeErr::Internal(message))
}

/// Runs the missing steps of the chosen tables, and revokes the rights of anonymous roles. No other migration may run at the same time.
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
    // On PostgreSQL, this is the transaction that has created the tables, so they are never open.
    public_access::revoke(connection, dialect, tables).await
}

async fn is_done(connection: &impl ConnectionTrait, sql: &StepSql) -> Result<bool, DbErr> {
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

/// Returns the missing steps. Fails if a table has one of outbox's names and does not belong to this installation.
async fn pending<'a>(
    store: &'a SeaOrm,
    operation: &'static str,
    upgrades: &[Upgrade],
) -> Result<Vec<MigrationStep<'a>>, StoreError> {
    let dialect = store.dialect();
    let tables = store.tables();
    // This is often the store's first query, so the pool can hold connections that the server has closed.
    let inspection = retried(&store.connections, |db| async move {
        inspect::pending(&db, dialect, tables, upgrades).await
    });
    let steps = inspection
        .await
        .map_err(|error| failed(operation, &error))?;
    steps.map_err(|conflict| refused(StoreErrorKind::Configuration, operation, conflict))
}

/// Refuses a server or a pooler that cannot work. This comes first, because other statements can fail there with errors
/// that do not name the cause.
async fn check_server(store: &SeaOrm, operation: &'static str) -> Result<(), StoreError> {
    let system = store.connections.acquire(PoolRole::System).await;
    let system = system.map_err(|error| failed(operation, &error))?;
    pooler::check(store, &system, operation).await?;
    let product = store.dialect().check_product(&system).await;
    let product = product.map_err(|error| failed(operation, &error))?;
    product.map_err(|message| refused(StoreErrorKind::Configuration, operation, message))
}

/// Checks that the tables are up to date, and that the server has the version and the settings that outbox needs.
pub(crate) async fn check(store: &SeaOrm) -> Result<(), StoreError> {
    store.check_connection(CHECK)?;
    check_server(store, CHECK).await?;
    let tables = store.tables();
    // Row-level security is checked before the tables, because it can hide the recorded versions. The tables would then seem outdated.
    if let Some(message) = row_security::check(store).await? {
        return Err(refused(StoreErrorKind::Configuration, CHECK, message));
    }
    if let Some(MigrationStep { table, .. }) = pending(store, CHECK, UPGRADES).await?.first() {
        let what = if **table == tables.migration {
            "the tables are".to_owned()
        } else {
            format!("the table {table} is")
        };
        let message = format!(
            "{what} missing or older than this build: call `bus.migrate()`. \
             You can also run the script of `SeaOrm::migration_sql` for new tables, or the scripts in the folder `sql` of \
             outbox-seaorm for an upgrade"
        );
        return Err(refused(StoreErrorKind::Schema, CHECK, message));
    }
    store.check_one_database(CHECK).await?;
    if let Some(message) = public_access::check(store).await? {
        return Err(refused(StoreErrorKind::Configuration, CHECK, message));
    }
    let system = store
        .connections
        .acquire(PoolRole::System)
        .await
        .map_err(|error| failed(CHECK, &error))?;
    store.check_libraries(&system, CHECK).await?;
    let requirements = store
        .dialect()
        .check_requirements(&system, tables)
        .await
        .map_err(|error| failed(CHECK, &error))?;
    requirements.map_err(|message| refused(StoreErrorKind::Configuration, CHECK, message))
}
