//! A service that takes orders and ships them.
//!
//! `DATABASE_URL` names its database. With `NATS_URL`, events go through NATS, otherwise through the database.
//! `APP_ENV` is `development` or `production`. `my-service --help` lists its commands.

mod development;
mod events;
mod http;
mod migrations;
mod orders;
mod shipping;
#[cfg(test)]
mod tests;

use std::{env, io, process::ExitCode, time::Duration};

use anyhow::{Context, anyhow};
use clap::{Parser, Subcommand};
use metrics_exporter_prometheus::PrometheusBuilder;
use outbox::{
    Broker, Bus, Consumer, JetStream, Runtime, SeaOrm, StreamSpec, cli::Commands, handlers,
};
use sea_orm::{Database, DatabaseConnection, DbBackend};
use sea_orm_migration::MigratorTrait;
use tokio::net::TcpListener;
use tracing_subscriber::EnvFilter;

/// Takes orders and ships them. Without a command, it runs the service.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Create the tables, or update them
    Migrate,
    /// Show which messages wait or fail, and repair them
    Outbox(Commands),
}

#[tokio::main]
async fn main() -> anyhow::Result<ExitCode> {
    let arguments = Arguments::parse();
    // A command ends at ctrl-c, as usual.
    if arguments.command.is_none() {
        outbox::listen_for_signals();
    }
    let filter = env::var("RUST_LOG");
    let filter = filter.unwrap_or_else(|_| "info,sqlx=warn,async_nats=off".to_owned());
    tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::new(filter))
        .with_writer(io::stderr)
        .init();
    // In seconds. Add larger ones if your handlers take longer.
    let buckets = [0.001, 0.005, 0.02, 0.1, 0.5, 2.0, 10.0, 60.0];
    let metrics = PrometheusBuilder::new()
        .set_buckets(&buckets)?
        .install_recorder()?;

    let url = env::var("DATABASE_URL")
        .context("set DATABASE_URL, for example to sqlite://service.db?mode=rwc")?;
    let db = Database::connect(&url).await.map_err(|error| {
        // SeaORM quotes a malformed URL, with its password.
        let quoted = format!("'{url}'");
        anyhow!(error.to_string().replace(&quoted, "in DATABASE_URL"))
    })?;
    let bus = Bus::new("shop", store(db.clone())?);
    if let Some(Command::Migrate) = arguments.command {
        migrate(&bus, &db).await?;
        return Ok(ExitCode::SUCCESS);
    }
    let broker = match env::var("NATS_URL") {
        Ok(url) => Broker::new(connect(&url).await?),
        Err(_) => bus.broker(),
    };
    if let Some(Command::Outbox(commands)) = arguments.command {
        let program = concat!(env!("CARGO_BIN_NAME"), " outbox");
        return Ok(commands.run(program, bus.admin().broker(broker)).await);
    }

    let address = env::var("LISTEN").unwrap_or_else(|_| "127.0.0.1:3000".to_owned());
    let listener = TcpListener::bind(&address).await.context(address)?;
    let mut runtime = bus.runtime().broker(broker);
    if development::is_on()? {
        migrate(&bus, &db).await?;
        runtime = development::with_consumers(runtime, consumers());
    } else {
        runtime = with_consumers(runtime);
    }
    let running = runtime.start().await?;
    let app = http::router(db, bus, running.health(), metrics);
    let server = axum::serve(listener, app).with_graceful_shutdown(running.stopping());
    running.serve(server).await?;
    Ok(ExitCode::SUCCESS)
}

fn consumers() -> Vec<Consumer> {
    vec![handlers![shipping::ship]]
}

/// Adds the handlers to a runtime. The tests run the same ones.
fn with_consumers(runtime: Runtime) -> Runtime {
    consumers().into_iter().fold(runtime, Runtime::consumer)
}

/// A separate schema hides outbox's tables from generated entities, and from roles that can use `public`.
fn store(db: DatabaseConnection) -> anyhow::Result<SeaOrm> {
    Ok(match db.get_database_backend() {
        DbBackend::Postgres => SeaOrm::builder(db).schema("outbox").build()?,
        _ => SeaOrm::new(db),
    })
}

async fn migrate(bus: &Bus, db: &DatabaseConnection) -> anyhow::Result<()> {
    bus.migrate().await?;
    Ok(migrations::Migrator::up(db, None).await?)
}

async fn connect(url: &str) -> anyhow::Result<JetStream> {
    // A cluster of three servers keeps three copies.
    let replicas = if url.contains(',') { 3 } else { 1 };
    let stream = StreamSpec::new("SHOP", ["shop.>"])
        .max_age(Duration::from_hours(120))
        .replicas(replicas);
    let broker = JetStream::builder()
        .stream(stream)
        .dead_letter_replicas(replicas)
        // Only this user may read the answers that the servers send to it.
        .inbox_prefix("_INBOX_service");
    Ok(broker.connect(url).await?)
}
