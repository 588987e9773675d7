//! Each order is shipped once: after a crash, a rollback, a duplicate and a message that cannot be handled.
//!
//! ```text
//! cargo run --example quickstart
//! ```
//!
//! Needs only Rust: the orders and the events are in a SQLite file.

#![allow(unreachable_pub, reason = "SeaORM's entities are public")]

use std::{
    env, fs,
    process::{self, Command},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use outbox::{
    BoxError, Bus, HandlerError, IntegrationEvent, PublishOptions, State, Transaction,
    admin::Action, handler, handlers,
};
use sea_orm::{
    ActiveValue::Set, Database, DatabaseTransaction, PaginatorTrait, entity::prelude::*,
};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

mod order {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, DeriveEntityModel)]
    #[sea_orm(table_name = "orders")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i64,
        pub city: String,
    }

    impl ActiveModelBehavior for ActiveModel {}
}

mod shipment {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, DeriveEntityModel)]
    #[sea_orm(table_name = "shipments")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i64,
        pub order_id: i64,
    }

    impl ActiveModelBehavior for ActiveModel {}
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.placed", key = order_id)]
struct OrderPlaced {
    order_id: i64,
    city: String,
}

/// Writes an order and its event in one transaction. Returns the message's id, and the event.
async fn place_order(
    bus: &Bus,
    tx: &Transaction,
    city: &str,
) -> Result<(Uuid, OrderPlaced), BoxError> {
    let order = order::ActiveModel {
        city: Set(city.to_owned()),
        ..Default::default()
    };
    let order = order.insert(tx).await?;
    let event = OrderPlaced {
        order_id: order.id,
        city: order.city,
    };
    Ok((bus.publish(tx, &event).await?, event))
}

#[derive(Clone, Default)]
struct Carrier {
    delivers_to_atlantis: Arc<AtomicBool>,
}

/// Ships an order. The shipment commits with the record that this message is handled.
#[handler(consumer = "shipping")]
async fn ship_order(
    event: OrderPlaced,
    tx: &DatabaseTransaction,
    carrier: State<Carrier>,
) -> Result<(), HandlerError> {
    if event.city == "Atlantis" && !carrier.delivers_to_atlantis.load(Relaxed) {
        return Err(HandlerError::reject("the carrier does not deliver there"));
    }
    let shipment = shipment::ActiveModel {
        order_id: Set(event.order_id),
        ..Default::default()
    };
    shipment.insert(tx).await?;
    println!("   shipping: the order to {} is shipped", event.city);
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    // Step 1 runs this program again, with the database as its argument.
    if let Some(url) = env::args().nth(1) {
        let bus = Bus::new("shop", Database::connect(url).await?);
        let tx = bus.begin().await?;
        place_order(&bus, &tx, "Lisbon").await?;
        tx.commit().await?;
        process::abort();
    }

    let file = env::current_exe()?.with_extension("db");
    if file.exists() {
        fs::remove_file(&file)?;
    }
    let url = format!("sqlite://{}?mode=rwc", file.display());
    let db = Database::connect(&url).await?;
    let tables = db.get_schema_builder();
    let tables = tables.register(order::Entity).register(shipment::Entity);
    tables.apply(&db).await?;
    let bus = Bus::new("shop", db.clone());
    bus.migrate().await?;

    println!("1. A process commits an order to Lisbon and crashes. Nobody publishes its event.");
    let crashed = Command::new(env::current_exe()?).arg(url).status()?;
    println!("   the process ended with {crashed}");
    print_totals(&db).await?;
    let waiting = bus.admin().backlog().await?.pending;
    println!("   The service starts. It finds {waiting} event in the outbox.");
    let carrier = Carrier::default();
    let running = bus
        .runtime()
        .state(carrier.clone())
        .consumer(handlers![ship_order])
        .start()
        .await?;
    wait_for_shipments(1, &db).await?;

    println!("\n2. An order to Paris is rolled back. So is its event.");
    let tx = bus.begin().await?;
    place_order(&bus, &tx, "Paris").await?;
    tx.rollback().await?;
    print_totals(&db).await?;

    println!(
        "\n3. The event for Oslo is published twice with one id. The inbox drops the duplicate."
    );
    let (message_id, event) = bus
        .transaction(async |tx| place_order(&bus, tx, "Oslo").await)
        .await?;
    wait_for_shipments(2, &db).await?;
    bus.transaction(async |tx| -> Result<(), BoxError> {
        let options = PublishOptions::new().id(message_id);
        bus.publish_with(tx, &event, options).await?;
        Ok(())
    })
    .await?;

    println!("\n4. An order to Atlantis cannot be shipped. The next order does not wait for it.");
    for city in ["Atlantis", "Lima"] {
        bus.transaction(async |tx| place_order(&bus, tx, city).await)
            .await?;
    }
    wait_for_shipments(3, &db).await?;
    let admin = bus.admin();
    let letter = loop {
        if let Some(letter) = admin.dead_letters(&Default::default()).await?.pop() {
            break letter;
        }
        sleep(Duration::from_millis(10)).await;
    };
    println!("   dead letter {}: {}", letter.id, letter.error);
    println!("   The carrier adds Atlantis, and the dead letter is replayed.");
    carrier.delivers_to_atlantis.store(true, Relaxed);
    let replay = Action::Replay(letter.id.into());
    admin.run(replay, "ann", "the carrier is ready").await?;
    wait_for_shipments(4, &db).await?;

    println!("\n5. The service stops. It finishes the messages that it has begun.");
    running.stop().await?;
    print_totals(&db).await?;
    Ok(())
}

async fn print_totals(db: &DatabaseConnection) -> Result<(), DbErr> {
    let orders = order::Entity::find().count(db).await?;
    let shipments = shipment::Entity::find().count(db).await?;
    println!("   orders: {orders}, shipments: {shipments}");
    Ok(())
}

async fn wait_for_shipments(count: u64, db: &DatabaseConnection) -> Result<(), DbErr> {
    while shipment::Entity::find().count(db).await? < count {
        sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}
