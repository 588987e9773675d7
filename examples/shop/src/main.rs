//! The shop as a service: HTTP API, relay and three consumers. `README.md` walks through it.
//!
//! ```text
//! cargo run -p outbox-example-shop [-- --without-relay]
//! ```

use std::{env, process, time::Duration};

use anyhow::Context;
use outbox::{
    Bus, JetStream, StreamSpec,
    dashboard::{Access, Role, dashboard},
};
use shop::{entities, http, payments::PaymentProvider, with_consumers};
use tokio::{net::TcpListener, time::timeout};
use tracing_subscriber::EnvFilter;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let filter =
        env::var("RUST_LOG").unwrap_or_else(|_| "info,async_nats=warn,sqlx=warn".to_owned());
    tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::new(filter))
        .with_target(false)
        .init();

    let db = shop::connect(&setting("DATABASE_URL")?).await?;
    let bus = Bus::new("shop", db.clone());
    bus.migrate().await?;
    entities::create_tables(&db).await?;

    let nats = JetStream::builder()
        .stream(StreamSpec::new("SHOP", ["shop.>"]).max_age(Duration::from_hours(120)))
        .connect(setting("NATS_URL")?)
        .await?;
    let runtime = bus.runtime().broker(nats.clone());
    let runtime = runtime.state(PaymentProvider::new(setting("PAYMENTS_DIR")?));
    let mut runtime = with_consumers(runtime);
    if env::args().any(|argument| argument == "--without-relay") {
        runtime = runtime.without_relay();
    }

    let address = env::var("LISTEN").unwrap_or_else(|_| "127.0.0.1:3000".to_owned());
    let listener = TcpListener::bind(&address).await.context(address.clone())?;
    let running = runtime.start().await?;
    tracing::info!(address, process = process::id(), "the shop is open");

    // The API stops together with the runtime.
    let mut api = http::router(db, bus.clone(), running.health());
    if let Ok(token) = env::var("DASHBOARD_TOKEN") {
        let access = Access::token("admin", &token, Role::Admin)?;
        api = api.nest_service("/outbox", dashboard(bus.admin().broker(nats), access));
    }
    let api = axum::serve(listener, api).with_graceful_shutdown(running.stopping());
    let api = tokio::spawn(api.into_future());
    let stopped = running.until_signal().await;
    // For requests that still run.
    let _ = timeout(Duration::from_secs(5), api).await;
    stopped?;
    Ok(())
}

fn setting(name: &str) -> anyhow::Result<String> {
    env::var(name).with_context(|| format!("set {name}; `examples/shop/servers` prints a value"))
}
