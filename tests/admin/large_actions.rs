//! An operator's action costs little for each of many messages, and no more for one message among many.

use futures_util::{FutureExt, StreamExt};
use outbox::{
    PublishOptions,
    admin::{Action, MessageFilter, MessageRef},
};
use outbox_tests::{Database, test_on};
use uuid::Uuid;

use crate::support::shop::{Act, OrderPlaced, Script, Shop, await_count, numbers, shipping};

async fn publish(shop: &Shop, count: i64, customer: fn(i64) -> Option<String>) -> Vec<Uuid> {
    let orders = Vec::from_iter((0..count).map(|number| OrderPlaced {
        number,
        customer: customer(number),
    }));
    let tx = shop.bus.begin().await.unwrap();
    let ids = shop.bus.publish_all(&tx, &orders).await.unwrap();
    tx.commit().await.unwrap();
    ids
}

async fn apply(shop: &Shop, action: Action) -> usize {
    shop.bus
        .admin()
        .run(action, "ada", "a test")
        .await
        .unwrap()
        .changed
        .len()
}

async fn cancelled_messages_leave_their_queue(kind: Database) {
    let shop = Shop::open(kind.fresh().await).await;
    let start = async || {
        shop.bus
            .runtime()
            .state(Script::always_ship())
            .consumer(shipping())
            .start()
            .await
            .unwrap()
    };
    start().await.stop().await.unwrap();
    // The cancelled messages are at the front of the queue, and between the others.
    publish(&shop, 3500, |number| {
        (number < 100 || number % 1000 != 0).then(|| "flood".to_owned())
    })
    .await;
    let relay = shop.bus.runtime().start().await.unwrap();
    await_count("the queue", 3500, async || {
        shop.count("outbox_queue_message").await
    })
    .await;
    relay.stop().await.unwrap();

    let mut flood = MessageFilter::default();
    flood.key = Some("flood".to_owned());
    assert_eq!(apply(&shop, Action::Cancel(flood.into())).await, 3497);
    assert_eq!(shop.count("outbox_queue_message").await, 3);

    let running = start().await;
    shop.await_empty("outbox_queue_message").await;
    shop.await_empty("outbox_queue_claim").await;
    running.stop().await.unwrap();
    assert_eq!(
        numbers(
            &shop.db.connection,
            "SELECT number FROM effects ORDER BY number"
        )
        .await,
        [1000, 2000, 3000]
    );
}

test_on!(cancelled_messages_leave_their_queue: postgres, mariadb, mysql, sqlite);

async fn two_processes_replay_each_of_many_letters_once(kind: Database) {
    const LETTERS: i64 = 200;
    let shop = Shop::open(kind.fresh().await).await;
    let script = Script::new(|_, before| if before == 0 { Act::Reject } else { Act::Ship });
    let relay = shop.relay();
    let workers = [(); 2].map(|()| shop.consumer(&script, shipping()));
    publish(&shop, LETTERS, |_| None).await;
    await_count("the letters", LETTERS, async || {
        shop.count("outbox_dead_letter").await
    })
    .await;

    // This operator cannot reach NATS, so the rows wait for the deletion of their copies.
    assert_eq!(
        apply(&shop, Action::Replay(MessageFilter::default().into())).await,
        LETTERS as usize
    );
    shop.await_empty("outbox_dead_letter").await;
    for running in workers.into_iter().chain([relay]) {
        running.stop().await;
    }
    let effects = numbers(
        &shop.db.connection,
        "SELECT number FROM effects ORDER BY number",
    )
    .await;
    assert_eq!(effects, Vec::from_iter(0..LETTERS));
    assert_eq!(
        outbox_tests::count_messages(&shop.nats.nats().jetstream().await, "OUTBOX_DLQ_shop").await,
        0
    );
}

test_on!(two_processes_replay_each_of_many_letters_once: postgres, mariadb, mysql, sqlite);

#[tokio::test(flavor = "multi_thread")]
async fn one_id_is_cancelled_without_reading_the_stream() {
    const BACKLOG: i64 = 3000;
    let shop = Shop::open(Database::Postgres.fresh().await).await;
    let runtime = shop
        .bus
        .runtime()
        .broker(shop.broker.clone())
        .state(Script::always_ship());
    runtime
        .consumer(shipping())
        .start()
        .await
        .unwrap()
        .stop()
        .await
        .unwrap();
    let ids = publish(&shop, BACKLOG, |_| None).await;
    let relay = shop.relay();
    shop.await_messages(BACKLOG).await;
    relay.stop().await;

    let client = shop.nats.nats().connect().await;
    let round_trip = async || client.request("$JS.API.INFO", "".into()).await.unwrap();
    let mut requests = client.subscribe("$JS.API.*.*.SHOP").await.unwrap();
    let mut reads = client.subscribe("$JS.API.*.*.*.SHOP").await.unwrap();
    round_trip().await;
    let admin = shop.bus.admin().broker(shop.broker.clone());
    let cancel = Action::Cancel(MessageRef::from(ids[2900]).into());
    let outcome = admin.run(cancel, "ada", "a test").await.unwrap();
    round_trip().await;

    assert_eq!(outcome.changed.len(), 1);
    let mut all = futures_util::stream::select(&mut requests, &mut reads);
    let count = std::iter::from_fn(|| {
        tokio::task::unconstrained(all.next())
            .now_or_never()
            .flatten()
    })
    .count();
    assert!((1..200).contains(&count), "{count} requests");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_id_of_two_tenants_cancels_only_the_listed_message() {
    let shop = Shop::open(Database::Postgres.fresh().await).await;
    for (broker, old) in [
        (shop.bus.broker(), "nats"),
        (outbox::Broker::new(shop.broker.clone()), "database"),
    ] {
        let runtime = || {
            shop.bus
                .runtime()
                .replaces_broker(old)
                .broker(broker.clone())
                .state(Script::always_ship())
        };
        runtime()
            .consumer(shipping())
            .start()
            .await
            .unwrap()
            .stop()
            .await
            .unwrap();
        let before = shop.count("effects").await;
        let id = Uuid::now_v7();
        let tx = shop.bus.begin().await.unwrap();
        for (number, tenant) in [(1, "acme"), (2, "beta")] {
            let options = PublishOptions::default().id(id).header("tenant", tenant);
            shop.bus
                .publish_with(
                    &tx,
                    &OrderPlaced {
                        number,
                        customer: None,
                    },
                    options,
                )
                .await
                .unwrap();
        }
        tx.commit().await.unwrap();
        let relay = runtime().start().await.unwrap();
        shop.await_empty("outbox_event").await;
        relay.stop().await.unwrap();

        let admin = shop.bus.admin().broker(broker.clone());
        let outcome = admin
            .run(Action::Cancel(MessageRef::from(id).into()), "ada", "a test")
            .await
            .unwrap();
        assert_eq!(outcome.changed.len(), 1);
        let running = runtime().consumer(shipping()).start().await.unwrap();
        await_count("the other tenant's effect", before + 1, async || {
            shop.count("effects").await
        })
        .await;
        running.stop().await.unwrap();
    }
}
