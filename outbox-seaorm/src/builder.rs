//! Builds a store from the user's settings.

use std::{
    fmt,
    sync::{Arc, Once, OnceLock, atomic::AtomicU64},
    time::Duration,
};

use outbox_core::error::{StoreError, StoreErrorKind};
use sea_orm::DatabaseConnection;

use crate::{
    db::{
        Db,
        clock::Clock,
        dialect::{self, Dialect},
        driver::SqlxDatabase,
        error::refused,
        opaque::Opaque,
        pools::{PoolLimits, Pools},
        service::ServiceScope,
        tables::{TableNaming, Tables},
        upstream::sqlx_pool::has_separate_databases,
    },
    state::{job_usage::JobUsage, notifier::Notifier, subscriptions::Subscriptions},
    store::{Inner, SeaOrm},
};

#[cfg(feature = "replication")]
use crate::replication::{Replication, ReplicationSource};

const BUILD: &str = "set up the store";

impl From<DatabaseConnection> for SeaOrm {
    fn from(db: DatabaseConnection) -> Self {
        Self::new(db)
    }
}

impl<D: SqlxDatabase> From<sqlx::Pool<D>> for SeaOrm
where
    DatabaseConnection: From<sqlx::Pool<D>>,
{
    fn from(pool: sqlx::Pool<D>) -> Self {
        Self::new(pool)
    }
}

impl SeaOrm {
    /// Creates a store with default settings, in the database of `db`. `db` is SeaORM's `DatabaseConnection`, or a pool
    /// of sqlx.
    ///
    /// If `db` is not connected, or the feature of its database is not enabled, all methods of the store return an
    /// error that says so. [`SeaOrmBuilder::build`] returns this error at once.
    #[must_use]
    pub fn new(db: impl Into<DatabaseConnection>) -> Self {
        Self::builder(db).build_default()
    }

    /// Creates a builder, to change the settings of the store.
    pub fn builder(db: impl Into<DatabaseConnection>) -> SeaOrmBuilder {
        SeaOrmBuilder::new(db.into())
    }
}

/// Settings of a [`SeaOrm`] store.
///
/// ```no_run
/// # async fn example(db: sea_orm::DatabaseConnection) -> Result<(), Box<dyn std::error::Error>> {
/// # extern crate outbox_seaorm as outbox;
/// use outbox::SeaOrm;
///
/// let store = SeaOrm::builder(db)
///     .schema("messaging")
///     .prefix("shop_")
///     .target("analytics")
///     .max_connections(20)
///     .build()?;
/// # Ok(()) }
/// ```
#[must_use]
pub struct SeaOrmBuilder {
    db: DatabaseConnection,
    names: TableNaming,
    clock: Clock,
    limits: PoolLimits,
    max_connections: Option<u32>,
    message_retention: Duration,
    #[cfg(feature = "replication")]
    replication: Option<Result<ReplicationSource, &'static str>>,
}

impl SeaOrmBuilder {
    pub(crate) fn new(db: DatabaseConnection) -> Self {
        Self {
            db,
            names: TableNaming::default(),
            clock: Clock::Database,
            limits: PoolLimits::default(),
            max_connections: None,
            message_retention: Duration::from_hours(24),
            #[cfg(feature = "replication")]
            replication: None,
        }
    }

    /// The schema of the tables, or on MySQL their database. Default: the connection's default schema. SQLite has no
    /// schemas.
    pub fn schema(mut self, schema: impl Into<String>) -> Self {
        self.names.schema = Some(schema.into());
        self
    }

    /// A prefix for the table names: with `"shop_"` they are `shop_outbox_event`, `shop_outbox_inbox` and so on.
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.names.prefix = prefix.into();
        self
    }

    /// Adds a target: another outbox table, in addition to the default one, for the events that go to another broker.
    pub fn target(mut self, target: impl Into<String>) -> Self {
        self.names.targets.push(target.into());
        self
    }

    /// The clock of the store. Default: the database's clock. Tests can use another one.
    pub fn clock(mut self, clock: Clock) -> Self {
        self.clock = clock;
        self
    }

    /// How long the broker in the database keeps a message for consumers and handlers that are added later. Default 24
    /// hours.
    ///
    /// Each runtime deletes older messages once per minute, so the shortest setting of all processes applies. A message
    /// that a consumer has not handled yet stays in that consumer's queue.
    pub fn message_retention(mut self, retention: Duration) -> Self {
        self.message_retention = retention;
        self
    }

    /// The maximum number of connections that outbox opens in addition to your pool. Default 14, at least 3.
    ///
    /// One connection detects outages and receives notifications. A third of the others, from 1 to 3, are for the relay
    /// and for outbox's own statements. The rest is for handlers: by default 10. Logical replication needs one more.
    ///
    /// Idle connections are closed within a minute, down to 2. Closing your pool closes outbox's connections, too.
    pub fn max_connections(mut self, connections: u32) -> Self {
        self.max_connections = Some(connections);
        let pooled = connections.max(3) - 1;
        self.limits.system = (pooled / 3).clamp(1, 3);
        self.limits.consumers = pooled - self.limits.system;
        self
    }

    /// How long to wait for a free connection. Default: the acquire time-out of your pool.
    pub fn acquire_timeout(mut self, timeout: Duration) -> Self {
        self.limits.acquire_timeout = Some(timeout);
        self
    }

    /// The time-out of outbox's own statements. Default 30 seconds. After a time-out, outbox cancels the statement.
    /// A COMMIT is never cancelled. If it times out, it returns the error
    /// [`CommitUnknown`](StoreErrorKind::CommitUnknown). With SQLite, [`build`](Self::build) refuses this option.
    pub fn statement_timeout(mut self, timeout: Duration) -> Self {
        self.limits.statement_timeout = timeout;
        self
    }

    /// Uses your pool for everything, instead of opening more connections. Handlers get at most half of the pool.
    /// On MySQL, if a handler ignores the error of a deadlock, each of its later statements commits separately.
    pub fn share_connections(mut self) -> Self {
        self.limits.shared = true;
        self
    }

    /// Lets PostgreSQL send new events to the relay, by logical replication. The relay still reads the table when it starts
    /// and every few seconds. Default: off.
    ///
    /// `url` must lead to PostgreSQL itself, not to a pooler. Its role needs the attribute `REPLICATION`, and the
    /// server the setting `wal_level = logical`. The relay reads the table as long as the replication does not work,
    /// and logs the reason.
    ///
    /// For TLS, set `sslmode=verify-full` in the URL, and enable the feature `replication-tls`. `sslrootcert=FILE`
    /// names your certificate authority. `sslmode=prefer` uses no TLS.
    #[cfg(feature = "replication")]
    #[cfg_attr(docsrs, doc(cfg(feature = "replication")))]
    pub fn replication(mut self, url: &str) -> Self {
        self.replication = Some(ReplicationSource::parse(url));
        self
    }

    /// Leaves out the table of sagas and requests. The program `outbox` has the feature `sagas`, and also works on the
    /// tables of a service without it.
    #[doc(hidden)]
    pub const fn without_sagas(mut self) -> Self {
        self.names.omits_sagas = true;
        self
    }

    pub(crate) const fn names(&self) -> &TableNaming {
        &self.names
    }

    /// Builds the store. This does not connect to the database yet.
    ///
    /// # Errors
    ///
    /// A name is not allowed, a limit would have no effect with the other settings, `db` is not connected, or the
    /// feature of its database is not enabled.
    pub fn build(self) -> Result<SeaOrm, StoreError> {
        let tables = Tables::new(&self.names, self.dialect().name_rules())
            .map_err(|error| StoreError::new(StoreErrorKind::Configuration, BUILD, error))?;
        #[cfg(feature = "replication")]
        if let Some(problem) = self.replication_problem() {
            let message = format!("logical replication is not possible: {problem}");
            return Err(refused(StoreErrorKind::Configuration, BUILD, message));
        }
        if let Some(problem) = self.ineffective_limit() {
            return Err(refused(StoreErrorKind::Configuration, BUILD, problem));
        }
        let store = self.build_with(tables);
        store.check_connection(BUILD)?;
        Ok(store)
    }

    /// Builds a store whose tables have their default names. If the connection is not usable, the store's methods
    /// return errors.
    pub(crate) fn build_default(self) -> SeaOrm {
        match Tables::new(&TableNaming::default(), self.dialect().name_rules()) {
            Ok(tables) => self.build_with(tables),
            // Proof: the default names are constants of this crate, and each database accepts them.
            Err(error) => unreachable!("{error}"),
        }
    }

    /// Returns why the logical replication that the user has asked for is not possible.
    #[cfg(feature = "replication")]
    fn replication_problem(&self) -> Option<&'static str> {
        let parsed_url = self.replication.as_ref()?;
        if !self.dialect().has_logical_replication() {
            return Some("it needs PostgreSQL, but the store is connected to another database");
        }
        parsed_url.as_ref().err().copied()
    }

    /// Returns the error message for a limit that the store would have to ignore.
    fn ineffective_limit(&self) -> Option<&'static str> {
        let limits = &self.limits;
        if matches!(self.max_connections, Some(..3)) {
            Some("`max_connections` must be at least 3: for fewer, use `share_connections`")
        } else if limits.shared
            && (self.max_connections.is_some() || limits.acquire_timeout.is_some())
        {
            Some(
                "with `share_connections`, set `max_connections` and `acquire_timeout` in your pool",
            )
        } else if dialect::of_connection(&self.db).is_some_and(|dialect| !dialect.has_server())
            && limits.statement_timeout != PoolLimits::default().statement_timeout
        {
            Some("SQLite cannot cancel statements: remove `statement_timeout`")
        } else {
            None
        }
    }

    fn dialect(&self) -> &'static dyn Dialect {
        dialect::of_connection(&self.db).unwrap_or_else(dialect::any)
    }

    /// Returns why the store cannot use its connection.
    fn connection_problem(&self) -> Option<&'static str> {
        if dialect::of_connection(&self.db).is_none() {
            Some(
                "there is no connection, or the feature of its database (`postgres`, `mysql`, `sqlite`) is not enabled. \
                 SeaORM's `MockDatabase` and proxy connections do not work: in tests, connect to `sqlite::memory:`",
            )
        } else if has_separate_databases(&self.db) {
            Some(
                "each connection of the pool would open a separate, empty database: use `sqlite::memory:`, which all \
                 connections share, or a pool of one connection",
            )
        } else {
            None
        }
    }

    fn build_with(self, tables: Tables) -> SeaOrm {
        let problem = self.connection_problem();
        let dialect = self.dialect();
        SeaOrm {
            db: Arc::new(Db {
                dialect,
                tables: Arc::new(tables),
                clock: self.clock,
                service: ServiceScope::default(),
                connections: Arc::new(Pools::new(self.db, dialect, self.limits)),
                single_flight: Arc::default(),
                assumptions: Arc::default(),
                server_mark: Arc::default(),
                problem,
            }),
            inner: Opaque::new(Inner {
                is_mariadb: OnceLock::new(),
                lacks_control_file: false.into(),
                background: crate::state::background::Background::default(),
                installation: tokio::sync::OnceCell::new(),
                message_retention: self.message_retention,
                held: AtomicU64::new(0),
                subscriptions: Subscriptions::default(),
                notifier: Notifier::default(),
                poll_rate: crate::state::poll_rate::PollRate::default(),
                job_usage: JobUsage::default(),
                last_subjects: Default::default(),
                appended: Default::default(),
                notices: Default::default(),
                #[cfg(feature = "sagas")]
                reply_waiters: crate::state::reply_waiters::ReplyWaiters::default(),
                coalesced: parking_lot::Mutex::default(),
                renewals: OnceLock::new(),
                handled: parking_lot::Mutex::default(),
                #[cfg(feature = "sagas")]
                sagas_pruned_at: parking_lot::Mutex::default(),
                #[cfg(feature = "replication")]
                replication: Replication::new(self.replication.and_then(Result::ok)),
                #[cfg(feature = "testing")]
                faults: crate::state::faults::Faults::default(),
                #[cfg(feature = "testing")]
                temporary: OnceLock::new(),
                in_flight: crate::state::in_flight::InFlightToken::default(),
                limit_warning: Once::new(),
            }),
        }
    }
}

impl fmt::Debug for SeaOrmBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SeaOrmBuilder")
            .field("names", &self.names)
            .field(
                "max_connections",
                &self
                    .max_connections
                    .unwrap_or(self.limits.consumers + self.limits.system + 1),
            )
            .field("message_retention", &self.message_retention)
            .field("limits", &self.limits)
            .finish_non_exhaustive()
    }
}
