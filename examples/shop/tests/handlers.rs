//! How a service tests its handlers and its publishing, without a server.

use std::{error::Error, fs};

use outbox::{Bus, Context, Running, State, error::HandlerErrorKind, testing::Test};
use sea_orm::{Database, DatabaseConnection, EntityTrait, PaginatorTrait};
use shop::{
    billing::charge_customer,
    entities::{create_tables, payment, shipment},
    events::{OrderPlaced, ShipmentCreated},
    orders::{NewOrder, place_order},
    payments::{LOST_ANSWER, PaymentProvider},
    shipping::create_shipment,
    with_consumers,
};
use tempfile::TempDir;
use uuid::Uuid;

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

// ----- A handler is a function -----

#[tokio::test]
async fn a_shipment_is_published_with_its_tracking_number() -> Result {
    let bus = Bus::new("shop", database().await?);
    let tx = bus.begin().await?;
    let cx = Context::test();

    create_shipment(order_placed(4990), &tx, cx.clone()).await?;

    let shipment = shipment::Entity::find()
        .one(&tx)
        .await?
        .ok_or("no shipment")?;
    let published = cx.published::<ShipmentCreated>();
    assert_eq!(published.len(), 1);
    assert_eq!(published[0].tracking, shipment.tracking);
    Ok(())
}

#[tokio::test]
async fn a_declined_card_rejects_the_message() -> Result {
    let dir = tempfile::tempdir()?;
    let provider = State(PaymentProvider::new(dir.path()));

    let result = charge_customer(order_placed(200_000), provider, Context::test()).await;

    let error = result.err().ok_or("the card was charged")?;
    assert_eq!(error.kind(), HandlerErrorKind::Reject);
    Ok(())
}

// ----- What a service publishes -----

#[tokio::test]
async fn an_order_is_published() -> Result {
    let test = Test::new(database().await?).await?;
    let running = test.bus().runtime().start().await?;

    let order_id = place_order(test.bus(), new_order(4990)).await?;
    test.settle().await?;

    let published = test.published::<OrderPlaced>().await?;
    assert_eq!(published.len(), 1);
    assert_eq!(published[0].order_id, order_id);
    running.stop().await?;
    Ok(())
}

// ----- The whole path -----

#[tokio::test]
async fn an_order_that_is_delivered_twice_is_shipped_once() -> Result {
    let shop = Shop::start().await?;
    shop.test.deliver_twice(true);
    place_order(shop.test.bus(), new_order(4990)).await?;
    shop.test.settle().await?;
    assert_eq!(shipment::Entity::find().count(&shop.db).await?, 1);
    Ok(())
}

#[tokio::test]
async fn an_order_is_shipped_after_an_outage_of_the_broker() -> Result {
    let shop = Shop::start().await?;
    shop.test.disconnect_broker(true);
    place_order(shop.test.bus(), new_order(4990)).await?;
    assert_eq!(shop.test.bus().admin().backlog().await?.pending, 1);
    shop.test.disconnect_broker(false);
    shop.test.settle().await?;
    assert_eq!(shipment::Entity::find().count(&shop.db).await?, 1);
    Ok(())
}

#[tokio::test]
async fn a_lost_answer_charges_the_card_once() -> Result {
    let shop = Shop::start().await?;
    place_order(shop.test.bus(), new_order(LOST_ANSWER)).await?;
    shop.test.settle().await?;
    assert_eq!(payment::Entity::find().count(&shop.db).await?, 1);
    let mut charges = fs::read_dir(shop.payments.path().join("charges"))?;
    let charge = charges.next().ok_or("no charge")??;
    assert!(charges.next().is_none());
    let requests = fs::read_to_string(charge.path())?;
    assert_eq!(requests.lines().count(), 2);
    Ok(())
}

/// The shop in one process.
struct Shop {
    db: DatabaseConnection,
    test: Test,
    payments: TempDir,
    _running: Running,
}

impl Shop {
    async fn start() -> Result<Self> {
        let (db, payments) = (database().await?, tempfile::tempdir()?);
        let test = Test::new(db.clone()).await?;
        let runtime = test.bus().runtime();
        let runtime = runtime.state(PaymentProvider::new(payments.path()));
        Ok(Self {
            db,
            test,
            payments,
            _running: with_consumers(runtime).start().await?,
        })
    }
}

async fn database() -> Result<DatabaseConnection> {
    let db = Database::connect("sqlite::memory:").await?;
    create_tables(&db).await?;
    Ok(db)
}

fn new_order(cents: i64) -> NewOrder {
    NewOrder {
        customer: "ada".to_owned(),
        item: "kettle".to_owned(),
        cents,
    }
}

fn order_placed(cents: i64) -> OrderPlaced {
    OrderPlaced {
        order_id: Uuid::now_v7(),
        customer: "ada".to_owned(),
        item: "kettle".to_owned(),
        cents,
    }
}
