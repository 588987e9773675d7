//! Servers, tables and streams.

use std::time::Duration;

use async_nats::jetstream::Context;
use outbox::{Bus, JetStream, StreamSpec};
use outbox_core::broker::PublishingBroker;
use outbox_tests::{
    Database, MySql, MySqlConfig, NatsServer, Postgres, PostgresConfig, SqliteFile, connect,
};
use sea_orm::{ConnectionTrait, DatabaseConnection, DbErr, Statement};

use crate::{
    event::publish_many,
    traffic::{
        driver::{Load, Outcome, Run},
        service::DEFAULT_CONNECTIONS,
    },
};

/// The stream.
pub(crate) const STREAM: &str = "BENCH";

/// A database whose commits reach the disk, a nats-server with its stream in files, and the framework.
pub(crate) struct World {
    pub(crate) database: Database,
    pub(crate) url: String,
    pub(crate) db: DatabaseConnection,
    pub(crate) bus: Bus,
    pub(crate) broker: JetStream,
    pub(crate) nats: NatsServer,
    #[cfg(feature = "rabbitmq")]
    pub(crate) rabbitmq: tokio::sync::OnceCell<outbox_tests::RabbitMqServer>,
    _server: Server,
}

/// Stopped when it is dropped.
enum Server {
    Postgres(#[expect(dead_code, reason = "kept until the end")] Postgres),
    MySql(#[expect(dead_code, reason = "kept until the end")] MySql),
    Sqlite(#[expect(dead_code, reason = "kept until the end")] SqliteFile),
}

impl World {
    pub(crate) async fn start(database: Database) -> Outcome<Self> {
        let (server, url) = match database {
            Database::Postgres => {
                let config = PostgresConfig::default()
                    .durable()
                    .setting("shared_buffers", "512MB");
                let server = Postgres::start_with(config).await;
                let url = server.create_database().await;
                (Server::Postgres(server), url)
            }
            Database::MariaDb | Database::MySql => {
                let config = MySqlConfig::default()
                    .durable()
                    .setting("innodb-buffer-pool-size", "512M");
                let server = MySql::start_with(database, config).await;
                let url = server.create_database().await;
                (Server::MySql(server), url)
            }
            Database::Sqlite => {
                let file = SqliteFile::new();
                let url = file.url();
                (Server::Sqlite(file), url)
            }
        };
        let db = connect(&url, 10).await?;
        let id = match database {
            Database::Postgres => "BIGSERIAL PRIMARY KEY",
            Database::MariaDb | Database::MySql => "BIGINT AUTO_INCREMENT PRIMARY KEY",
            Database::Sqlite => "INTEGER PRIMARY KEY",
        };
        for table in [
            format!("orders (id {id}, note TEXT NOT NULL)"),
            "effects (number BIGINT NOT NULL)".to_owned(),
        ] {
            db.execute_unprepared(&format!("CREATE TABLE {table}"))
                .await?;
        }
        let bus = Bus::new("shop", db.clone());
        bus.migrate().await?;
        let nats = NatsServer::start().await;
        let broker = JetStream::builder()
            .stream(StreamSpec::new(STREAM, ["bench.>"]))
            .connect(nats.nats().url())
            .await?;
        Ok(Self {
            database,
            url,
            db,
            bus,
            broker,
            nats,
            #[cfg(feature = "rabbitmq")]
            rabbitmq: tokio::sync::OnceCell::new(),
            _server: server,
        })
    }

    /// The names and versions of the servers. The database is the first.
    pub(crate) async fn versions(&self) -> Outcome<Vec<String>> {
        let sql = match self.database {
            Database::Postgres => "SELECT current_setting('server_version')",
            Database::MariaDb | Database::MySql => "SELECT VERSION()",
            Database::Sqlite => "SELECT sqlite_version()",
        };
        let statement = Statement::from_string(self.db.get_database_backend(), sql);
        let row = self.db.query_one_raw(statement).await?;
        let version: String = row.ok_or("no version")?.try_get_by_index(0)?;
        let number = version.split([' ', '-']).next().unwrap_or_default();
        let nats = self.nats.nats().connect().await.server_info().version;
        let versions = vec![
            format!("{} {number}", name(self.database)),
            format!("nats-server {nats}"),
        ];
        #[cfg(feature = "rabbitmq")]
        if let Some(server) = self.rabbitmq.get() {
            let version = format!("RabbitMQ {}", server.control(&["version"]).await.trim());
            return Ok([versions, vec![version]].concat());
        }
        Ok(versions)
    }

    pub(crate) async fn jetstream(&self) -> Context {
        self.nats.nats().jetstream().await
    }

    /// Empties a table.
    pub(crate) async fn empty(&self, table: &str) -> Outcome {
        let sql = match self.database {
            Database::Sqlite => format!("DELETE FROM {table}"),
            _ => format!("TRUNCATE TABLE {table}"),
        };
        self.db.execute_unprepared(&sql).await?;
        Ok(())
    }

    /// An empty stream, and an outbox with so many rows in a settled database.
    pub(crate) async fn fill(&self, rows: usize, keys: usize) -> Outcome {
        self.empty("outbox_event").await?;
        self.empty("outbox_confirmed").await?;
        publish_many(&self.bus, rows, keys).await?;
        self.vacuum().await?;
        self.purge().await
    }

    /// Runs the background work of the database now, so that it does not disturb a measurement.
    pub(crate) async fn vacuum(&self) -> Outcome {
        let statements: &[&str] = match self.database {
            Database::Postgres => &["VACUUM ANALYZE outbox_event", "CHECKPOINT"],
            Database::MariaDb | Database::MySql => &["ANALYZE TABLE outbox_event"],
            Database::Sqlite => &["PRAGMA wal_checkpoint(TRUNCATE)"],
        };
        for statement in statements {
            self.db.execute_unprepared(statement).await?;
        }
        Ok(())
    }

    /// Creates the stream if there is none, and empties it.
    pub(crate) async fn purge(&self) -> Outcome {
        // The publisher makes what is missing.
        let publisher = self.broker.publisher().await?;
        drop(publisher);
        let jetstream = self.jetstream().await;
        outbox_tests::eventually("the stream", Duration::from_secs(10), async || {
            jetstream.get_stream(STREAM).await
        })
        .await
        .purge()
        .await?;
        Ok(())
    }

    pub(crate) async fn exists(&self, sql: &str) -> Outcome<bool> {
        let statement = Statement::from_string(self.db.get_database_backend(), sql);
        Ok(self.db.query_one_raw(statement).await?.is_some())
    }

    pub(crate) async fn count(&self, table: &str) -> Outcome<i64> {
        let sql = format!("SELECT COUNT(*) FROM {table}");
        let statement = Statement::from_string(self.db.get_database_backend(), sql);
        let row = self.db.query_one_raw(statement).await?;
        Ok(row.ok_or("a count without a row")?.try_get_by_index(0)?)
    }

    /// The value of a numeric expression in PostgreSQL.
    pub(crate) async fn value(&self, expression: &str) -> Outcome<f64> {
        let statement = Statement::from_string(
            self.db.get_database_backend(),
            format!("SELECT ({expression})::float8"),
        );
        Ok(self
            .db
            .query_one_raw(statement)
            .await?
            .ok_or("no value")?
            .try_get_by_index(0)?)
    }

    /// The events of a drain.
    pub(crate) fn rows(&self) -> usize {
        if self.database == Database::Postgres {
            60_000
        } else {
            20_000
        }
    }

    /// A run in this database, with the workers and connections that outbox has by default.
    pub(crate) fn run(&self, load: Load, period: Duration) -> Run {
        Run {
            setup_url: self.url.clone(),
            url: self.url.clone(),
            workers: 10,
            connections: DEFAULT_CONNECTIONS,
            load,
            period,
        }
    }
}

pub(crate) fn name(database: Database) -> &'static str {
    match database {
        Database::Postgres => "PostgreSQL",
        Database::MariaDb => "MariaDB",
        Database::MySql => "MySQL",
        Database::Sqlite => "SQLite",
    }
}

/// Runs a prepared statement, as the other libraries do.
pub(crate) async fn execute(db: &impl ConnectionTrait, sql: &str) -> Result<(), DbErr> {
    db.execute_raw(Statement::from_string(db.get_database_backend(), sql))
        .await
        .map(drop)
}
