//! A process that relays and consumes, for tests that kill it.
//!
//! `outbox-test-node relay,consumer` works on `DATABASE_URL` and `NATS_URL` until SIGTERM, and prints
//! `ready` when it has started. Files in the folder `GATES` free the threads that some messages block.
//!
//! `outbox-test-node upgrade` migrates to an invented version 2. After each statement, it prints the statement, and waits for a line.

use std::{error::Error, path::Path, time::Duration};

use outbox::{
    Backoff, Bus, HandlerError, IntegrationEvent, JetStream, RelayOptions, StreamSpec, handler,
    handlers,
};
use outbox_tests::connect;
use rustix::process::{Resource, Rlimit, setrlimit};
use sea_orm::{ConnectionTrait, DatabaseTransaction};
use serde::{Deserialize, Serialize};

/// The memory limit of the process, in bytes.
const MEMORY: u64 = 1 << 30;

#[derive(Debug, Clone, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.placed", key = customer)]
struct OrderPlaced {
    number: i64,
    customer: Option<String>,
}

#[handler(consumer = "shipping")]
async fn ship(order: OrderPlaced, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    // Number 0 is the message that kills its process, -1 the one that takes all memory, and those below
    // block their thread until there is a file of their name.
    if order.number == 0 {
        std::process::abort();
    }
    if order.number == -1 {
        let mut hoard = Vec::new();
        loop {
            // Zeros, which the system does not write before they are read: this is over at once.
            hoard.push(vec![0_u8; 64 << 20]);
        }
    }
    if order.number < -1 {
        let gates = std::env::var("GATES").map_err(HandlerError::reject)?;
        println!("blocked {}", order.number);
        while !Path::new(&gates).join(order.number.to_string()).exists() {
            std::thread::sleep(Duration::from_millis(10));
        }
    }
    tx.execute_unprepared(&format!(
        "INSERT INTO effects (number) VALUES ({})",
        order.number
    ))
    .await?;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .with_ansi(false)
        .init();
    // So that a message that takes all memory does not take that of the machine.
    let memory = Rlimit {
        current: Some(MEMORY),
        maximum: Some(MEMORY),
    };
    setrlimit(Resource::Data, memory)?;
    let roles = std::env::args()
        .nth(1)
        .ok_or("say what to do: relay,consumer")?;
    let db = connect(&std::env::var("DATABASE_URL")?, 10).await?;
    if roles == "upgrade" {
        outbox_core::failpoint::observe(|point| {
            if point.starts_with("upgrade") {
                println!("{point}");
                std::io::stdin().lines().next();
            }
        });
        return Ok(outbox::SeaOrm::new(db)
            .migrate_with_upgrades(&[outbox_tests::version_2("outbox_event")])
            .await?);
    }
    let broker = JetStream::builder()
        .stream(StreamSpec::new("SHOP", ["shop.>"]))
        .connect(&std::env::var("NATS_URL")?)
        .await?;
    let bus = Bus::new("shop", db);
    let mut runtime = bus.runtime().broker(broker).without_relay();
    if roles.contains("relay") {
        let options = RelayOptions::default()
            .lease_duration(Duration::from_secs(1))
            .idle_poll(Duration::from_millis(100))
            .standby_poll(Duration::from_millis(100));
        runtime = runtime.relay(options);
    }
    if roles.contains("consumer") {
        let backoff = Backoff::fixed(Duration::from_millis(100));
        let max_crashes = std::env::var("MAX_CRASHES").map_or(Ok(3), |crashes| crashes.parse())?;
        runtime = runtime.consumer(
            handlers![ship]
                .concurrency(8)
                .ack_wait(Duration::from_secs(1))
                .options(move |options| options.max_crashes(max_crashes).backoff(backoff)),
        );
    }
    let running = runtime.start().await?;
    println!("ready");
    println!("stopped {:?}", running.until_signal().await?);
    Ok(())
}
