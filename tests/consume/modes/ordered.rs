//! Ordered consumers: the events of one key have their effects one after the other, in the order in which they were published.

use std::time::Duration;

use async_nats::jetstream::consumer::pull::Config;
use futures_util::StreamExt;
use outbox::{
    Broker, Bus, Consumer, DeadKeyPolicy, HandlerError, Runtime, State, handler, handlers,
};
use outbox_tests::{Database, Operate, Proxy, TestDatabase, eventually, on_every_database};
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbErr, Statement};

use crate::support::shop::{
    Act, DEADLINE, OrderPlaced, Running, Script, Shop, await_count, connect_to, relay,
};

/// Writes each order with the one before it of the same customer, as this transaction sees it.
#[handler(consumer = "following", backoff = outbox::Backoff::fixed(Duration::from_millis(50)))]
async fn follow(
    order: OrderPlaced,
    tx: &DatabaseTransaction,
    script: State<Script>,
) -> Result<(), HandlerError> {
    match script.start(order.number) {
        Act::Fail => return Err(HandlerError::retry("the carrier is closed")),
        Act::Reject => return Err(HandlerError::reject("the carrier never goes there")),
        Act::Take(time) => tokio::time::sleep(time).await,
        _ => {}
    }
    let customer = order.customer.unwrap_or_default();
    let sql = format!(
        "INSERT INTO steps (customer, number, previous) \
         SELECT '{customer}', {}, COALESCE(MAX(number), 0) FROM steps WHERE customer = '{customer}'",
        order.number
    );
    tx.execute_unprepared(&sql).await?;
    Ok(())
}

async fn open(db: TestDatabase) -> Shop {
    let steps = "CREATE TABLE steps (customer VARCHAR(9) NOT NULL, number BIGINT NOT NULL, previous BIGINT NOT NULL)";
    db.connection.execute_unprepared(steps).await.unwrap();
    Shop::open(db).await
}

fn following() -> Consumer {
    handlers![follow]
        .ordered()
        .concurrency(8)
        .ack_wait(Duration::from_secs(2))
}

/// Never gives a message up.
fn patient(consumer: Consumer) -> Consumer {
    consumer.options(|options| options.max_attempts(u32::MAX))
}

fn process(bus: &Bus, broker: Broker, script: &Script, consumer: Consumer) -> Running {
    let runtime: Runtime = bus.runtime().broker(broker);
    Running::start(
        runtime
            .relay(relay())
            .state(script.clone())
            .consumer(consumer),
    )
}

/// The orders of a customer with those before them, by their numbers.
async fn steps(shop: &Shop, customer: &str) -> Result<Vec<(i64, i64)>, DbErr> {
    let sql =
        format!("SELECT number, previous FROM steps WHERE customer = '{customer}' ORDER BY number");
    let backend = shop.db.connection.get_database_backend();
    let found = shop
        .db
        .connection
        .query_all_raw(Statement::from_string(backend, sql))
        .await?;
    let step =
        |row: &sea_orm::QueryResult| Ok((row.try_get_by_index(0)?, row.try_get_by_index(1)?));
    found.iter().map(step).collect()
}

/// Waits until these orders of a customer have had their effects, each after the one before it.
async fn await_steps(shop: &Shop, customer: &str, numbers: &[i64]) {
    let before = std::iter::once(&0).chain(numbers);
    let expected: Vec<_> = numbers.iter().copied().zip(before.copied()).collect();
    eventually("each order after the one before", DEADLINE, async || {
        let found = steps(shop, customer)
            .await
            .map_err(|error| error.to_string())?;
        if found == expected {
            return Ok(());
        }
        assert!(
            found.len() < expected.len(),
            "{customer}: {found:?}, expected {expected:?}"
        );
        Err(format!("{customer}: {found:?}"))
    })
    .await;
}

/// Two processes share six customers. Every seventh order fails at first. One process crashes, and another takes its place.
async fn keep_the_order(shop: &Shop, broker: Broker) {
    const ORDERS: i64 = 120;
    let script = || {
        Script::new(|number, starts| match number % 7 {
            0 if starts == 0 => Act::Fail,
            1 => Act::Take(Duration::from_millis(20)),
            _ => Act::Ship,
        })
    };
    let start = || process(&shop.bus, broker.clone(), &script(), following());
    let (first, second) = (start(), start());
    let customer = |number| format!("c{}", number % 6);
    for number in 1..=ORDERS {
        shop.order_for(number, Some(&customer(number))).await;
    }
    eventually("some effects", DEADLINE, async || {
        shop.count("steps").await > 10
    })
    .await;
    first.abort().await;
    let third = start();
    for remainder in 0..6 {
        let numbers: Vec<_> = (1..=ORDERS)
            .filter(|number| number % 6 == remainder)
            .collect();
        await_steps(shop, &customer(remainder), &numbers).await;
    }
    second.stop().await;
    third.stop().await;
}

/// Customer `a`'s first order fails until the others are done.
async fn wait_for_the_own_key_only(shop: &Shop, broker: Broker) {
    let script = Script::new(|number, starts| match number {
        1 if starts < 8 => Act::Fail,
        _ => Act::Ship,
    });
    // More orders wait behind it than are handled at the same time.
    for number in 1..=40 {
        shop.order_for(number, Some(if number <= 30 { "a" } else { "b" }))
            .await;
    }
    let consumer = following().options(|options| options.max_attempts(20));
    let running = process(&shop.bus, broker, &script, consumer);
    await_steps(shop, "b", &(31..=40).collect::<Vec<_>>()).await;
    assert_eq!(
        steps(shop, "a").await.unwrap(),
        [],
        "they wait for the first one"
    );
    await_steps(shop, "a", &(1..=30).collect::<Vec<_>>()).await;
    running.stop().await;
}

on_every_database! {
    async fn events_of_a_key_have_their_effects_in_order(db: TestDatabase) {
        let shop = open(db).await;
        keep_the_order(&shop, shop.bus.broker()).await;
    }

    async fn events_of_a_key_in_jetstream_have_their_effects_in_order(db: TestDatabase) {
        let shop = open(db).await;
        let broker = Broker::new(shop.broker.clone());
        keep_the_order(&shop, broker.clone()).await;
        // After the kill, a process can have returned the consumer to its position.
        let last = process(&shop.bus, broker, &Script::always_ship(), following());
        shop.await_settled("following").await;
        last.stop().await;
        assert_eq!(shop.count("steps").await, 120);
    }

    /// Another process has received the first message and not acknowledged it, so it comes after the others.
    async fn a_message_that_another_process_holds_still_comes_first(db: TestDatabase) {
        let shop = open(db).await;
        let script = Script::always_ship();
        let running = process(&shop.bus, Broker::new(shop.broker.clone()), &script, following());
        shop.order_for(1, Some("a")).await;
        await_steps(&shop, "a", &[1]).await;
        shop.await_settled("following").await;
        running.stop().await;
        let relay = shop.relay();
        for number in 2..=6 {
            shop.order_for(number, Some("a")).await;
        }
        shop.await_messages(6).await;
        relay.stop().await;
        let stream = shop.nats.nats().jetstream().await.get_stream("SHOP").await.unwrap();
        let durable = stream.get_consumer::<Config>("shop_following").await.unwrap();
        let mut held = durable.fetch().max_messages(1).messages().await.unwrap();
        assert!(held.next().await.is_some());
        let running = process(&shop.bus, Broker::new(shop.broker.clone()), &script, following());
        await_steps(&shop, "a", &(1..=6).collect::<Vec<_>>()).await;
        running.stop().await;
    }

    async fn a_retry_holds_back_its_own_key_only(db: TestDatabase) {
        let shop = open(db).await;
        wait_for_the_own_key_only(&shop, shop.bus.broker()).await;
    }

    async fn a_retry_holds_back_its_own_key_only_in_jetstream(db: TestDatabase) {
        let shop = open(db).await;
        wait_for_the_own_key_only(&shop, Broker::new(shop.broker.clone())).await;
    }

    /// With `Skip`, the next event of the key follows a dead one.
    async fn a_dead_event_of_an_ordered_consumer_is_passed_over(db: TestDatabase) {
        let shop = open(db).await;
        let script = Script::new(|number, _| if number == 2 { Act::Reject } else { Act::Ship });
        for number in 1..=4 {
            shop.order_for(number, Some("a")).await;
        }
        let running = process(&shop.bus, Broker::new(shop.broker.clone()), &script, following().on_dead_event(DeadKeyPolicy::Skip));
        await_steps(&shop, "a", &[1, 3, 4]).await;
        assert_eq!(shop.await_dead_letters(1).await[0].consumer.as_deref(), Some("following"));
        running.stop().await;
    }

    /// The messages that then wait in the database are still handled.
    async fn a_consumer_need_not_stay_ordered(db: TestDatabase) {
        let shop = open(db).await;
        for number in 1..=20 {
            shop.order_for(number, Some("a")).await;
        }
        let closed = Script::new(|_, _| Act::Fail);
        let running = process(&shop.bus, Broker::new(shop.broker.clone()), &closed, patient(following()));
        shop.await_settled("following").await;
        eventually("blocked messages", DEADLINE, async || shop.count("outbox_queue_claim WHERE state = 'blocked'").await > 0).await;
        running.stop().await;
        assert_eq!(steps(&shop, "a").await.unwrap(), []);
        let consumer = patient(handlers![follow].ack_wait(Duration::from_secs(2)));
        let running = process(&shop.bus, Broker::new(shop.broker.clone()), &Script::always_ship(), consumer);
        eventually("all effects", DEADLINE, async || shop.count("steps").await == 20).await;
        running.stop().await;
    }

    /// The relay already publishes to the database, while the consumer is still to be deployed.
    async fn an_ordered_consumer_of_jetstream_can_change_to_the_database(db: TestDatabase) {
        let shop = open(db).await;
        let script = Script::always_ship();
        let running = process(&shop.bus, Broker::new(shop.broker.clone()), &script, following());
        shop.order_for(1, Some("a")).await;
        await_steps(&shop, "a", &[1]).await;
        running.stop().await;
        let relay = Running::start(shop.bus.runtime().replaces_broker("nats").relay(relay()));
        shop.order_for(2, Some("a")).await;
        shop.await_empty("outbox_event").await;
        let running = process(&shop.bus, shop.bus.broker(), &script, following());
        await_steps(&shop, "a", &[1, 2]).await;
        running.stop().await;
        relay.stop().await;
    }

    /// The others of the key wait for the operator. A replayed event goes before them.
    async fn a_dead_event_blocks_its_key_until_it_is_replayed_or_discarded(db: TestDatabase) {
        let shop = open(db).await;
        let script = Script::new(|number, starts| match number {
            2 if starts == 0 => Act::Reject,
            12 => Act::Reject,
            _ => Act::Ship,
        });
        let mut ids = Vec::new();
        for number in 1..=14 {
            ids.push(shop.order_for(number, Some(if number < 10 { "a" } else { "b" })).await);
        }
        let consumer = following();
        let running = process(&shop.bus, Broker::new(shop.broker.clone()), &script, consumer);
        let letters = shop.bus.admin().broker(shop.broker.clone());
        let found = eventually("two dead letters", DEADLINE, async || {
            let found = letters.dead_letters(&outbox::admin::MessageFilter::default()).await.unwrap();
            if found.len() == 2 { Ok(found) } else { Err(format!("{found:?}")) }
        })
        .await;
        let letter = |number: usize| {
            let letter = found.iter().find(|letter| letter.message_id == Some(ids[number - 1]));
            letter.expect("its letter").id
        };
        let id = letter(2).to_string();
        assert!(id.starts_with("consumer:"), "{id}");
        assert_eq!(id.parse(), Ok(letter(2)));
        await_steps(&shop, "a", &[1]).await;
        await_steps(&shop, "b", &[10, 11]).await;
        assert!(letters.replay(letter(2)).await.unwrap());
        await_steps(&shop, "a", &(1..=9).collect::<Vec<_>>()).await;
        assert_eq!(steps(&shop, "b").await.unwrap().len(), 2, "still blocked");
        assert!(letters.discard(letter(12)).await.unwrap());
        await_steps(&shop, "b", &[10, 11, 13, 14]).await;
        running.stop().await;
        shop.await_empty("outbox_queue_claim").await;
    }
}

/// The process that moves the messages keeps its database, so it could renew its lease.
#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_loses_nats_does_not_stop_an_ordered_consumer() {
    let shop = open(Database::Postgres.fresh().await).await;
    let (script, url) = (Script::always_ship(), shop.nats.nats().url());
    let proxy = Proxy::start(url).await;
    let relay = shop.relay();
    let runtime = shop.bus.runtime().without_relay().state(script.clone());
    let runtime = runtime.broker(connect_to(&proxy.through(url)).await);
    let cut_off = Running::start(runtime.consumer(following()));
    shop.order_for(1, Some("a")).await;
    await_steps(&shop, "a", &[1]).await;
    let other = shop.consumer(&script, following());
    proxy.cut().await;
    for number in 2..=5 {
        shop.order_for(number, Some("a")).await;
    }
    await_steps(&shop, "a", &[1, 2, 3, 4, 5]).await;
    other.stop().await;
    proxy.restore().await;
    shop.order_for(6, Some("a")).await;
    await_steps(&shop, "a", &[1, 2, 3, 4, 5, 6]).await;
    cut_off.stop().await;
    relay.stop().await;
}

/// A rewind replaces the durable while the consumer waits for a missing message. The new durable has not delivered that
/// message, and so does not count it as unacknowledged.
#[tokio::test(flavor = "multi_thread")]
async fn a_missing_message_still_comes_first_if_the_durable_is_replaced() {
    // The new durable's first page ends before the missing message.
    const EARLIER: i64 = 105;
    let shop = open(Database::Postgres.fresh().await).await;
    let relay = shop.relay();
    let running = shop.consumer(&Script::always_ship(), following().ack_wait(DEADLINE));
    for number in 1..=EARLIER {
        shop.order_for(number, None).await;
    }
    await_count("all effects", EARLIER, async || shop.count("steps").await).await;
    shop.await_settled("following").await;

    let jetstream = shop.nats.nats().jetstream().await;
    let stream = jetstream.get_stream("SHOP").await.unwrap();
    let durable = stream
        .get_consumer::<Config>("shop_following")
        .await
        .unwrap();
    // The server answers open pulls in turn. So this one gets one of the first two.
    let pull = durable.batch().max_messages(1).expires(DEADLINE);
    let mut held = pull.messages().await.unwrap();
    eventually("both pulls", DEADLINE, async || {
        stream
            .consumer_info("shop_following")
            .await
            .unwrap()
            .num_waiting
            == 2
    })
    .await;
    let later = [1, 2, 3].map(|number| EARLIER + number);
    for number in later {
        shop.order_for(number, Some("a")).await;
    }
    held.next().await.unwrap().unwrap();
    let settings = eventually("the delivery of the last message", DEADLINE, async || {
        let info = stream.consumer_info("shop_following").await.unwrap();
        (info.delivered.stream_sequence == EARLIER as u64 + 3).then_some(info.config)
    })
    .await;
    stream.delete_consumer("shop_following").await.unwrap();
    // The consumer can be faster, and create it at its recorded position.
    let _ = stream.create_consumer_strict(settings).await;
    await_steps(&shop, "a", &later).await;
    running.stop().await;
    relay.stop().await;
}

/// The last process without `.ordered()` has left large batches unacknowledged.
#[tokio::test(flavor = "multi_thread")]
async fn an_ordered_consumer_collects_many_unacknowledged_messages() {
    const ORDERS: i64 = 400;
    let shop = open(Database::Postgres.fresh().await).await;
    let script = Script::always_ship();
    let relay = shop.relay();
    let running = shop.consumer(&script, following());
    shop.order_for(1, Some("first")).await;
    await_steps(&shop, "first", &[1]).await;
    shop.await_settled("following").await;
    running.stop().await;
    for number in 2..=ORDERS {
        shop.order_for(number, Some(&(number % 50).to_string()))
            .await;
    }
    shop.await_messages(ORDERS).await;
    relay.stop().await;
    let jetstream = shop.nats.nats().jetstream().await;
    let durable = jetstream
        .get_consumer_from_stream::<Config, _, _>("shop_following", "SHOP")
        .await
        .unwrap();
    let held = durable.fetch().max_messages(350).messages().await.unwrap();
    assert_eq!(held.count().await, 350);
    let running = shop.consumer(&script, following());
    await_count("all effects", ORDERS, async || shop.count("steps").await).await;
    await_steps(&shop, "7", &Vec::from_iter((7..=ORDERS).step_by(50))).await;
    running.stop().await;
}
