//! One program with a command for each service. `README.md` walks through it.

mod up;

use std::{
    env,
    io::{self, IsTerminal},
};

use clap::Parser;
use shop::{ordering, payment, provider, stock, web};
use tracing_subscriber::EnvFilter;

/// A shop that shows outbox at work.
#[derive(Debug, Parser)]
enum Command {
    /// Run all services, each as a process with its own database.
    Up(up::Settings),
    /// Take orders, and lead them through their steps.
    Ordering(ordering::Settings),
    /// Reserve and release products.
    Stock(shop::service::Settings),
    /// Charge cards at the payment provider.
    Payment(payment::Settings),
    /// Serve the page that shows an order's status.
    Web(web::Settings),
    /// Play the payment provider.
    Provider(provider::Settings),
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let filter = env::var("RUST_LOG");
    let filter = filter.unwrap_or_else(|_| "info,async_nats=warn,sqlx=warn".to_owned());
    tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::new(filter))
        .with_ansi(io::stdout().is_terminal())
        .with_target(false)
        .without_time()
        .init();

    match Command::parse() {
        Command::Up(settings) => up::run(settings).await,
        Command::Ordering(settings) => ordering::run(settings).await,
        Command::Stock(settings) => stock::run(settings).await,
        Command::Payment(settings) => payment::run(settings).await,
        Command::Web(settings) => web::run(settings).await,
        Command::Provider(settings) => provider::run(settings).await,
    }
}
