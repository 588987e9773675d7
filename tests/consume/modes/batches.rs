//! Handlers that take several events at once.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use outbox::{Backoff, BatchContext, Consumer, Envelope, HandlerError, State, handler, handlers};
use outbox_tests::{Database, TestDatabase, eventually, on_every_database};
use sea_orm::{ConnectionTrait, DatabaseTransaction, TransactionTrait};

use crate::support::shop::{Act, DEADLINE, OrderPlaced, OrderShipped, Running, Script, Shop};

const STOP: Duration = Duration::from_secs(20);

/// A script, and which orders the handler was given together.
#[derive(Clone)]
struct Recorder {
    script: Script,
    batches: Arc<Mutex<Vec<Vec<i64>>>>,
}

impl Recorder {
    fn new(script: Script) -> Self {
        Self {
            script,
            batches: Arc::default(),
        }
    }

    fn batches(&self) -> Vec<Vec<i64>> {
        self.batches.lock().unwrap().clone()
    }
}

/// Ships orders together; what the script says of any is done to all.
#[handler(consumer = "shipping", backoff = Backoff::fixed(Duration::from_millis(50)))]
async fn ship_together(
    orders: Vec<Envelope<OrderPlaced>>,
    tx: &DatabaseTransaction,
    recorder: State<Recorder>,
    cx: BatchContext,
) -> Result<(), HandlerError> {
    let numbers: Vec<i64> = orders.iter().map(|order| order.payload.number).collect();
    recorder.batches.lock().unwrap().push(numbers.clone());
    let acts: Vec<Act> = numbers
        .iter()
        .map(|number| recorder.script.start(*number))
        .collect();
    for order in &orders {
        let number = order.payload.number;
        let insert = format!("INSERT INTO effects (number) VALUES ({number})");
        tx.execute_unprepared(&insert).await?;
        cx.for_message(order)
            .publish(tx, &OrderShipped { number })
            .await?;
    }
    for act in acts {
        match act {
            Act::Fail => return Err(HandlerError::retry("the carrier is closed")),
            Act::Reject => return Err(HandlerError::reject("the carrier never goes there")),
            Act::Panic => panic!("the carrier has lost its head"),
            Act::Hang => std::future::pending::<()>().await,
            Act::Take(time) => tokio::time::sleep(time).await,
            Act::CommitItself => {
                tx.execute_unprepared("COMMIT").await?;
            }
            _ => {}
        }
    }
    Ok(())
}

fn shipping_together() -> Consumer {
    handlers![ship_together]
        .batch_size(50)
        .linger(Duration::from_millis(200))
}

fn consume(shop: &Shop, recorder: &Recorder, consumer: Consumer) -> Running {
    shop.consumer_with(recorder, consumer, STOP)
}

/// A shop with so many orders in the stream.
async fn with_orders(db: TestDatabase, count: i64) -> (Shop, Running) {
    let shop = Shop::open(db).await;
    let relay = shop.relay();
    place(&shop, 1..=count).await;
    (shop, relay)
}

/// Places orders in one transaction and waits until they are in the stream.
async fn place(shop: &Shop, orders: std::ops::RangeInclusive<i64>) {
    let tx = shop.db.connection.begin().await.unwrap();
    for number in orders.clone() {
        Shop::write_order(&shop.bus, &tx, number, None)
            .await
            .unwrap();
    }
    tx.commit().await.unwrap();
    shop.await_published(1..=*orders.end()).await;
}

on_every_database! {
    /// Many messages share a transaction; each has one effect, one inbox row, and is the cause of what
    /// was published for it.
    async fn a_batch_shares_a_transaction(db: TestDatabase) {
        let (shop, relay) = with_orders(db, 230).await;
        let recorder = Recorder::new(Script::always_ship());
        let consumer = consume(&shop, &recorder, shipping_together());
        shop.await_effects(1..=230).await;
        shop.await_empty("outbox_event").await;
        consumer.stop().await;
        relay.stop().await;
        assert_eq!(shop.count("outbox_inbox").await, 230);
        let batches = recorder.batches();
        assert!(batches.iter().all(|batch| batch.len() <= 50 && batch.is_sorted()), "{batches:?}");
        assert!(batches.len() < 20, "they are together: {batches:?}");
        assert!((1..=230).all(|number| recorder.script.starts(number) == 1));
        let stream = shop.stream().await;
        let header = |message: &outbox_tests::StoredMessage, name| message.header(name).unwrap().to_owned();
        let orders: BTreeMap<i64, String> = stream
            .iter()
            .filter(|message| message.subject == "shop.orders.placed")
            .map(|message| {
                let order: OrderPlaced = serde_json::from_slice(&message.payload).unwrap();
                (order.number, header(message, "ce-id"))
            })
            .collect();
        let mut shipped = 0;
        for message in stream.iter().filter(|message| message.subject == "shop.orders.shipped") {
            let shipment: OrderShipped = serde_json::from_slice(&message.payload).unwrap();
            let order = &orders[&shipment.number];
            assert_eq!((&header(message, "ce-causationid"), &header(message, "ce-correlationid")), (order, order));
            shipped += 1;
        }
        assert_eq!(shipped, 230);
    }

    /// A new durable delivers all again. What was handled is left out of its batches.
    async fn duplicates_are_left_out_of_a_batch(db: TestDatabase) {
        let (shop, relay) = with_orders(db, 30).await;
        let recorder = Recorder::new(Script::always_ship());
        let consumer = consume(&shop, &recorder, shipping_together());
        shop.await_effects(1..=30).await;
        consumer.stop().await;
        place(&shop, 31..=45).await;
        let jetstream = shop.nats.nats().jetstream().await;
        jetstream.get_stream("SHOP").await.unwrap().delete_consumer("shop_shipping").await.unwrap();
        let before = recorder.batches().len();
        let consumer = consume(&shop, &recorder, shipping_together().batch_size(200));
        shop.await_effects(1..=45).await;
        let info = async || jetstream.get_stream("SHOP").await.unwrap().consumer_info("shop_shipping").await.unwrap();
        eventually("all is settled", DEADLINE, async || {
            let info = info().await;
            info.num_pending == 0 && info.num_ack_pending == 0
        })
        .await;
        consumer.stop().await;
        relay.stop().await;
        // Events without a key have no order.
        let mut handled = recorder.batches()[before..].concat();
        handled.sort_unstable();
        assert_eq!(handled, (31..=45).collect::<Vec<_>>());
        assert_eq!(shop.count("outbox_inbox").await, 45);
    }

    /// A full batch waits for nobody, and one that is not full no longer than it is told to.
    async fn a_batch_waits_for_its_size_or_its_time(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let relay = shop.relay();
        let recorder = Recorder::new(Script::always_ship());
        // Longer than the deadline of what is awaited below.
        let patient = shipping_together().batch_size(3).ack_wait(4 * 2 * DEADLINE).linger(2 * DEADLINE);
        let consumer = consume(&shop, &recorder, patient);
        shop.order(1).await;
        let jetstream = shop.nats.nats().jetstream().await;
        eventually("the first is collected before the others are there", DEADLINE, async || {
            let info = jetstream.get_stream("SHOP").await.ok()?.consumer_info("shop_shipping").await.ok()?;
            (info.num_ack_pending == 1).then_some(())
        })
        .await;
        for number in 2..=3 {
            shop.order(number).await;
        }
        shop.await_effects(1..=3).await;
        consumer.stop().await;
        assert_eq!(recorder.batches(), [[1, 2, 3]]);
        let consumer = consume(&shop, &recorder, shipping_together().batch_size(1000).linger(Duration::from_millis(100)));
        shop.order(4).await;
        shop.await_effects(1..=4).await;
        consumer.stop().await;
        relay.stop().await;
    }

    /// A stop returns the messages of a batch that is not full, at once and
    /// without a start.
    async fn a_stop_hands_back_what_was_collected(db: TestDatabase) {
        let (shop, relay) = with_orders(db, 10).await;
        let recorder = Recorder::new(Script::always_ship());
        let patient = || shipping_together().ack_wait(4 * 2 * DEADLINE).linger(2 * DEADLINE);
        let consumer = consume(&shop, &recorder, patient());
        let jetstream = shop.nats.nats().jetstream().await;
        eventually("they are collected", DEADLINE, async || {
            let info = jetstream.get_stream("SHOP").await.ok()?.consumer_info("shop_shipping").await.ok()?;
            (info.num_ack_pending == 10).then_some(())
        })
        .await;
        consumer.stop().await;
        assert!(recorder.batches().is_empty());
        let consumer = consume(&shop, &recorder, shipping_together());
        shop.await_effects(1..=10).await;
        consumer.stop().await;
        relay.stop().await;
        assert!((1..=10).all(|number| recorder.script.starts(number) == 1));
        assert!(shop.dead_letters().await.is_empty());
    }

}

/// Nothing is asked for while the batches are being handled: what is published meanwhile goes to a process
/// that has time for it.
#[tokio::test(flavor = "multi_thread")]
async fn messages_do_not_wait_behind_a_busy_process() {
    let shop = Shop::open(Database::Postgres.fresh().await).await;
    let relay = shop.relay();
    // Nothing is delivered again before the deadline of what is awaited below.
    let one_batch = || shipping_together().concurrency(1).ack_wait(4 * DEADLINE);
    let busy = Recorder::new(Script::new(|_, _| Act::Hang));
    let first = shop.consumer_with(&busy, one_batch(), Duration::from_secs(1));
    shop.order(1).await;
    eventually("a process that is busy", DEADLINE, async || {
        busy.batches() == [[1]]
    })
    .await;
    let idle = Recorder::new(Script::always_ship());
    let second = consume(&shop, &idle, one_batch());
    place(&shop, 2..=20).await;
    shop.await_effects(2..=20).await;
    first.stop().await;
    shop.await_effects(1..=20).await;
    second.stop().await;
    relay.stop().await;
    assert_eq!(busy.batches(), [[1]]);
}
