//! The README's program on PostgreSQL and NATS JetStream, with a dead letter, its copy in the DLQ, and its replay.
//!
//! ```text
//! examples/jetstream/run
//! ```
//!
//! The script starts both servers, and names them in `DATABASE_URL` and `NATS_URL`. The program expects them to be empty.

#![allow(unreachable_pub, reason = "SeaORM's entities are public")]

use std::{
    env,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use outbox::{
    AnyTransaction, BoxError, Bus, Context, HandlerError, InboxLayer, IntegrationEvent, JetStream,
    State, StreamSpec, admin::Action, handler, handlers,
};
use sea_orm::{ActiveModelTrait, Database, EntityTrait, NotSet, PaginatorTrait, Set};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};
use tower::ServiceBuilder;

mod order {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, DeriveEntityModel)]
    #[sea_orm(table_name = "orders")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i64,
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
    item: String,
}

#[derive(Clone, Default)]
struct Warehouse {
    has_crane: Arc<AtomicBool>,
}

/// The shipment commits with the inbox's record of the message.
#[handler(consumer = "shipping")]
async fn ship(
    event: OrderPlaced,
    tx: &AnyTransaction,
    warehouse: State<Warehouse>,
    cx: Context,
) -> Result<(), HandlerError> {
    println!("   delivery {} of the {}", cx.deliveries(), event.item);
    if event.item == "piano" && !warehouse.has_crane.load(Relaxed) {
        return Err(HandlerError::reject("the item is too heavy"));
    }
    let shipment = shipment::ActiveModel {
        id: NotSet,
        order_id: Set(event.order_id),
    };
    shipment.insert(tx).await?;
    println!("   order {} is shipped", event.order_id);
    Ok(())
}

/// Commits an order and its event, or neither.
async fn place_order(bus: &Bus, item: &str) -> Result<(), BoxError> {
    let tx = bus.begin().await?;
    let order = order::ActiveModel { id: NotSet }.insert(&tx).await?;
    let event = OrderPlaced {
        order_id: order.id,
        item: item.to_owned(),
    };
    bus.publish(&tx, &event).await?;
    Ok(tx.commit().await?)
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let variable =
        |name| env::var(name).map_err(|_| format!("set {name}, or use examples/jetstream/run"));
    let db = Database::connect(variable("DATABASE_URL")?).await?;
    let tables = db.get_schema_builder();
    let tables = tables.register(order::Entity).register(shipment::Entity);
    tables.apply(&db).await?;
    let shipments = async || shipment::Entity::find().count(&db).await;
    let bus = Bus::new("shop", db.clone());
    bus.migrate().await?;

    let nats_url = variable("NATS_URL")?;
    let stream = StreamSpec::new("SHOP", ["shop.>"]).max_age(Duration::from_hours(5 * 24));
    let nats = JetStream::builder().stream(stream);
    let nats = nats.connect(&nats_url).await?;
    let shipping = handlers![ship].stack(|router| {
        ServiceBuilder::new()
            .timeout(Duration::from_secs(10))
            .layer(InboxLayer::new(&bus))
            .service(router)
    });
    let warehouse = Warehouse::default();
    let runtime = bus.runtime().broker(nats.clone()).state(warehouse.clone());
    let running = runtime.consumer(shipping).start().await?;

    println!("1. A lamp is ordered. Its event goes through JetStream to the handler.");
    place_order(&bus, "lamp").await?;
    wait_for(async || Ok((shipments().await? == 1).then_some(()))).await?;

    println!("\n2. A piano is ordered. The handler rejects it, so it becomes a dead letter.");
    place_order(&bus, "piano").await?;
    let admin = bus.admin().broker(nats);
    let letter = wait_for(async || Ok(admin.dead_letters(&Default::default()).await?.pop()));
    let letter = letter.await?;
    println!("   dead letter {}: {}", letter.id, letter.error);

    let dlq = "OUTBOX_DLQ_shop";
    println!("\n3. The stream {dlq} has a copy, which any NATS client can read.");
    let client = async_nats::jetstream::new(async_nats::connect(&nats_url).await?);
    let copies = async || -> Result<u64, BoxError> {
        Ok(client.get_stream(dlq).await?.cached_info().state.messages)
    };
    wait_for(async || Ok((copies().await? == 1).then_some(()))).await?;
    let copy = client.get_stream(dlq).await?.get_raw_message(1).await?;
    for name in ["outbox-reason", "outbox-error", "outbox-deliveries"] {
        let value = copy.headers.get(name).ok_or("a header is missing")?;
        println!("   {name}: {value}");
    }
    println!("   {}", String::from_utf8_lossy(&copy.payload));

    println!("\n4. The warehouse buys a crane, and the dead letter is replayed.");
    warehouse.has_crane.store(true, Relaxed);
    let replay = Action::Replay(letter.id.into());
    admin.run(replay, "ann", "we have a crane").await?;
    wait_for(async || Ok((shipments().await? == 2 && copies().await? == 0).then_some(()))).await?;

    running.stop().await?;
    println!(
        "\norders: {}, shipments: {}, copies in the DLQ: {}",
        order::Entity::find().count(&db).await?,
        shipments().await?,
        copies().await?
    );
    Ok(())
}

/// Calls `look` until it finds something, for at most a minute.
async fn wait_for<T>(look: impl AsyncFn() -> Result<Option<T>, BoxError>) -> Result<T, BoxError> {
    let search = async {
        loop {
            if let Some(found) = look().await? {
                return Ok(found);
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(Duration::from_mins(1), search).await?
}
