//! The relay as a process of its own: a runtime without consumers.
//!
//! ```text
//! cargo run -p outbox-example-shop --bin relay
//! cargo run -p outbox-example-shop -- --without-relay      # a service that leaves relaying to it
//! ```
//!
//! Start it twice: one process publishes, the other takes over when the first stops or crashes.

use std::{env, time::Duration};

use outbox::{Bus, JetStream, RelayOptions};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt()
        .with_env_filter("info,async_nats=warn,sqlx=warn")
        .init();
    let bus = Bus::new("shop", shop::connect(&env::var("DATABASE_URL")?).await?);
    bus.migrate().await?;
    let nats = JetStream::connect(env::var("NATS_URL")?).await?;
    // Commits of other processes do not notify this relay, so it polls often.
    let options = RelayOptions::default().idle_poll(Duration::from_millis(100));
    let running = bus.runtime().broker(nats).relay(options).start().await?;
    running.until_signal().await?;
    Ok(())
}
