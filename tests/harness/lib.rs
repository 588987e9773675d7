//! The test harness: real servers with throw-away data, faults, and child processes.
//!
//! | Need | Use |
//! |---|---|
//! | a database for one test | [`Database::fresh`], or [`on_every_database!`] for all kinds, or [`on_databases!`] and [`test_on!`] for some |
//! | a database server to break | [`Postgres::start`], [`MySql::start`] |
//! | a failover that loses the last commits | [`ReplicatedPostgres::start`] |
//! | a pooler in front of one | [`PgBouncer::start`] |
//! | a NATS server with JetStream | [`shared_nats`], or [`NatsServer::start`] to break it |
//! | a cluster of them | [`nats_cluster`] |
//! | a leaf node, two domains, TLS, an account with limits, a slow link | [`NatsSystem`] |
//! | a RabbitMQ server | [`shared_rabbitmq`], or [`RabbitMqServer::start`] to break it |
//! | a Kafka cluster | `KafkaCluster::start`, or `KafkaCluster::mock` to break it |
//! | a browser | [`Browser::start`] |
//! | a reverse proxy with TLS | [`Nginx::start`] |
//! | a whole shop under random faults | [`history`] |
//! | a broken network | [`Proxy::start`] |
//! | the size of a database's answers | [`AnswerMeter::start`] |
//! | the round trips to PostgreSQL | [`PostgresTap::start`] |
//! | what is logged | [`Log::of_this_thread`] |
//! | a process to kill | [`Child::spawn`] |
//! | other periods of the library than the short ones | [`set_periods`], [`shorten_periods`] |
//! | something that becomes true | [`eventually`] |
//!
//! Shared servers are started once per test process, or once per test run when the
//! `outbox-test-servers` binary runs it: it passes their addresses in
//! [`OUTBOX_TEST_POSTGRES_URL`](POSTGRES_URL), [`OUTBOX_TEST_MARIADB_URL`](MARIADB_URL),
//! [`OUTBOX_TEST_MYSQL_URL`](MYSQL_URL), [`OUTBOX_TEST_NATS_URL`](NATS_URL) and
//! [`OUTBOX_TEST_RABBITMQ_URL`](RABBITMQ_URL).
//!
//! To run one test again and again, start the servers once: `outbox-test-servers bash`, and in that
//! shell `cargo test --workspace --all-features part_of_name`.
//!
//! Nothing outlives the test process: every server and child works below one directory, and a
//! guard process kills each process that works there and removes it, even after a SIGKILL of the tests.
//! The directory is in memory where there is room, or where
//! [`OUTBOX_TEST_DATA_DIR`](DATA_DIR) says.

#[cfg(feature = "all")]
pub mod history;
mod servers;

mod backend;
#[cfg(feature = "all")]
mod browser;
mod child;
mod eventually;
mod log;
mod nats_raw;
mod operate;
mod per_database;
mod periods;
mod ports;
mod process;
mod process_table;
mod proxy;
mod rustc;
mod seed;
mod startup;
mod stream;
mod template;
mod tools;
mod tree;
mod upgrade;
mod user;
mod workdir;

#[cfg(feature = "all")]
pub use self::browser::{Browser, keys};
#[cfg(feature = "kafka")]
pub use self::servers::kafka::{KAFKA_SERVERS, KafkaCluster};
pub use self::{
    backend::{Database, TestDatabase, block_on},
    child::Child,
    eventually::{Probe, eventually},
    log::{Log, chain},
    nats_raw::publish_raw,
    periods::{PERIODS, Periods, set_periods, shorten_periods, use_test_periods},
    ports::free_port,
    process::{Recipe, ServerProcess},
    proxy::{Direction, Proxy, meter::AnswerMeter, tap::PostgresTap},
    rustc::Rustc,
    seed::seed,
    servers::{
        certificates::Certificates,
        database_server::{DatabaseServer, connect},
        mysql::{MARIADB_URL, MYSQL_URL, MySql, MySqlConfig, shared_mysql},
        nats::{NATS_URL, Nats, NatsServer, nats_server, shared_nats, unique},
        nats_cluster::{nats_cluster, nats_cluster_with},
        nats_config::NatsConfig,
        nats_layouts::{NatsLayout, NatsSystem},
        nginx::Nginx,
        pgbouncer::PgBouncer,
        postgres::{POSTGRES_URL, Postgres, PostgresConfig, shared_postgres},
        rabbitmq::{RABBITMQ_URL, RabbitMqServer, SharedRabbitMq, shared_rabbitmq},
        replicated::ReplicatedPostgres,
        sqlite::SqliteFile,
    },
    stream::{StoredMessage, count_messages, create_stream, read_stream},
    template::{TEMPLATES, templates},
    tools::{is_enabled, program},
    upgrade::{run_scripts, version_2},
    workdir::{DATA_DIR, WorkDir},
};
pub use operate::{Operate, sentences};
