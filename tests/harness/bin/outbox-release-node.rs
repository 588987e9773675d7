//! One process of a service, in release 1 or 2, for the test of a rolling deploy.
//!
//! `outbox-release-node RELEASE FIRST` writes stock movements numbered from FIRST on, relays them, and books them, until
//! SIGTERM. It stops writing when it reads a line. It works on `DATABASE_URL` and `NATS_URL`, and prints `ready` when it has
//! started.

use std::{error::Error, time::Duration};

use outbox::{
    Bus, HandlerError, IntegrationEvent, JetStream, RelayOptions, StreamSpec, handler, handlers,
};
use outbox_tests::connect;
use sea_orm::{ConnectionTrait, DatabaseTransaction};
use serde::{Deserialize, Serialize};

/// Release 1 returns newer messages after this delay, and gives them up after fifteen times.
const UNSUPPORTED: Duration = Duration::from_secs(3);

#[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.stock.moved", version = 1)]
struct StockMovedV1 {
    number: i64,
}

/// The event that release 2 publishes instead.
#[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.stock.moved", version = 2, upcast_from = StockMovedV1)]
struct StockMoved {
    movement: i64,
}

impl From<StockMovedV1> for StockMoved {
    fn from(old: StockMovedV1) -> Self {
        Self {
            movement: old.number,
        }
    }
}

/// An event that release 1 does not know.
#[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.stock.counted")]
struct StockCounted {
    number: i64,
}

async fn write(tx: &impl ConnectionTrait, table: &str, number: i64) -> Result<(), HandlerError> {
    let insert = format!("INSERT INTO {table} (number) VALUES ({number})");
    tx.execute_unprepared(&insert).await?;
    Ok(())
}

#[handler(consumer = "stock")]
async fn book_v1(event: StockMovedV1, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    write(tx, "effects", event.number).await
}

#[handler(consumer = "stock")]
async fn book(event: StockMoved, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    write(tx, "effects", event.movement).await
}

#[handler(consumer = "stock")]
async fn count(event: StockCounted, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    write(tx, "effects", event.number).await
}

/// Writes a movement and its event.
async fn order(bus: &Bus, release: u32, number: i64) -> Result<(), HandlerError> {
    let tx = bus.begin().await?;
    write(&tx, "orders", number).await?;
    match release {
        1 => bus.publish(&tx, &StockMovedV1 { number }).await?,
        _ if number % 2 == 0 => bus.publish(&tx, &StockCounted { number }).await?,
        _ => bus.publish(&tx, &StockMoved { movement: number }).await?,
    };
    tx.commit().await?;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .with_ansi(false)
        .init();
    let mut args = std::env::args().skip(1);
    let release = args.next().ok_or("say which release")?.parse()?;
    let first: i64 = args.next().ok_or("say the first number")?.parse()?;
    let broker = JetStream::builder()
        .stream(StreamSpec::new("SHOP", ["shop.>"]))
        .connect(&std::env::var("NATS_URL")?)
        .await?;
    let bus = Bus::new("shop", connect(&std::env::var("DATABASE_URL")?, 10).await?);
    let consumer = match release {
        1 => handlers![book_v1],
        _ => handlers![book, count],
    };
    let running = bus
        .runtime()
        .broker(broker)
        .relay(RelayOptions::default().lease_duration(Duration::from_secs(2)))
        .consumer(consumer.unsupported_retry_delay(UNSUPPORTED))
        .start()
        .await?;
    let stopping = running.stopping();
    let writing = tokio::spawn(async move {
        let told = tokio::task::spawn_blocking(|| std::io::stdin().read_line(&mut String::new()));
        tokio::pin!(told, stopping);
        for number in first.. {
            if let Err(error) = order(&bus, release, number).await {
                tracing::info!(%error, number, "not written");
            }
            tokio::select! {
                () = tokio::time::sleep(Duration::from_millis(20)) => {}
                () = &mut stopping => break,
                _ = &mut told => break,
            }
        }
    });
    println!("ready");
    let stopped = running.until_signal().await?;
    writing.await?;
    println!("stopped {stopped:?}");
    // A thread still waits for a line.
    std::process::exit(0);
}
