//! Background jobs with limits: only the latest, one at a time, and two per tenant. Then an import that survives a kill.
//!
//! ```text
//! cargo run --example jobs
//! ```
//!
//! Needs only Rust. The database is SQLite in memory.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use outbox::{
    BoxError, Bus, Context, HandlerError, IntegrationEvent, Replace, Runtime, State, handler,
    handlers, job::MessageState,
};
use sea_orm::{Database, prelude::Uuid};
use serde::{Deserialize, Serialize};
use tokio::{sync::Semaphore, time::sleep};

/// The time that each job takes.
const WORK: Duration = Duration::from_millis(300);

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.jobs.index-product", key = product)]
struct IndexProduct {
    product: String,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.jobs.convert-video")]
struct ConvertVideo {
    video: u32,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.{tenant}.jobs.export")]
struct Export {
    tenant: String,
    invoice: u32,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.jobs.import")]
struct Import {
    chunks: u32,
}

struct Shop {
    /// The price of the kettle. A real service has it in a table.
    price: AtomicU32,
    /// The price that the search index has.
    indexed_price: AtomicU32,
    /// Each finished conversion or export adds a permit, for which `main` waits.
    finished: Semaphore,
}

/// Reads the current price. A price in the job could be out of date.
#[handler(consumer = "search")]
async fn index_product(job: IndexProduct, shop: State<Arc<Shop>>) -> Result<(), HandlerError> {
    let price = shop.price.load(Relaxed);
    println!("   search: indexes the {} at {price} euros", job.product);
    sleep(WORK).await;
    shop.indexed_price.store(price, Relaxed);
    Ok(())
}

#[handler(consumer = "videos")]
async fn convert_video(job: ConvertVideo, shop: State<Arc<Shop>>) -> Result<(), HandlerError> {
    println!("   videos: video {} starts", job.video);
    sleep(WORK).await;
    println!("   videos: video {} ends", job.video);
    shop.finished.add_permits(1);
    Ok(())
}

#[handler(consumer = "exports")]
async fn export(job: Export, shop: State<Arc<Shop>>) -> Result<(), HandlerError> {
    println!("   exports: invoice {} of {}", job.invoice, job.tenant);
    sleep(WORK).await;
    shop.finished.add_permits(1);
    Ok(())
}

/// Each chunk commits with its checkpoint, which is the number of finished chunks.
#[handler(consumer = "imports")]
async fn import(job: Import, bus: State<Bus>, cx: Context) -> Result<(), HandlerError> {
    let finished: u32 = cx.checkpoint().await?.unwrap_or(0);
    for chunk in finished + 1..=job.chunks {
        sleep(WORK).await;
        let tx = bus.begin().await?;
        // A real import inserts the chunk's rows with `tx`.
        cx.save_checkpoint(&tx, chunk.into(), &chunk).await?;
        tx.commit().await?;
        println!("   imports: chunk {chunk} of {}", job.chunks);
    }
    Ok(())
}

fn importer(bus: &Bus) -> Runtime {
    // Another process takes the job after this time. The default is 30 s.
    let imports = handlers![import].ack_wait(Duration::from_secs(3));
    bus.runtime().state(bus.clone()).consumer(imports)
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let bus = Bus::new("shop", Database::connect("sqlite::memory:").await?);
    bus.migrate().await?;
    let shop = Arc::new(Shop {
        price: AtomicU32::new(0),
        indexed_price: AtomicU32::new(0),
        finished: Semaphore::new(0),
    });

    // These limits also hold if several processes run the consumers.
    let running = bus
        .runtime()
        .state(Arc::clone(&shop))
        .consumer(handlers![index_product].latest_per_key(Replace::EqualPayload))
        .consumer(handlers![convert_video].global_concurrency(1))
        .consumer(handlers![export].concurrency_per_tenant(2))
        .start()
        .await?;

    println!("1. A price changes 20 times. Few jobs run, and the last one sees the last price.");
    for price in 1..=20 {
        shop.price.store(price, Relaxed);
        let product = "kettle".to_owned();
        publish(&bus, &IndexProduct { product }).await?;
        sleep(Duration::from_millis(20)).await;
    }
    while shop.indexed_price.load(Relaxed) < 20 {
        sleep(Duration::from_millis(10)).await;
    }

    println!("\n2. Three videos are converted, one at a time.");
    for video in 1..=3 {
        publish(&bus, &ConvertVideo { video }).await?;
    }
    shop.finished.acquire_many(3).await?.forget();

    println!("\n3. acme exports 8 invoices, two at a time. The later job of globex overtakes.");
    for (tenant, invoices) in [("acme", 8), ("globex", 1)] {
        for invoice in 1..=invoices {
            let tenant = tenant.to_owned();
            publish(&bus, &Export { tenant, invoice }).await?;
        }
    }
    shop.finished.acquire_many(9).await?.forget();

    println!("\n4. An import is killed after three chunks, and continues at its checkpoint.");
    let first_process = importer(&bus).start().await?;
    let id = publish(&bus, &Import { chunks: 6 }).await?;
    while bus.status(id).await?.of("imports").checkpoint()? < Some(3) {
        sleep(Duration::from_millis(10)).await;
    }
    // A drop ends the runtime without a graceful stop, as a kill does.
    drop(first_process);
    println!("   the process is killed");
    let second_process = importer(&bus).start().await?;
    while bus.status(id).await?.of("imports").state != MessageState::Handled {
        sleep(Duration::from_millis(10)).await;
    }

    second_process.stop().await?;
    running.stop().await?;
    Ok(())
}

/// Publishes a job. A real service does so in the transaction that makes the job necessary.
async fn publish(bus: &Bus, job: &impl IntegrationEvent) -> Result<Uuid, BoxError> {
    let tx = bus.begin().await?;
    let id = bus.publish(&tx, job).await?;
    tx.commit().await?;
    Ok(id)
}
