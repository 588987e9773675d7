//! A stream that comes back empty or shorter is a loss until an operator acknowledges it.

use outbox::{admin::Action, health::ProblemKind};
use outbox_tests::{Database, Operate, eventually, sentences, test_on};

use crate::support::shop::{DEADLINE, Script, Shop, shipping};

async fn loss(shop: &Shop) -> Option<String> {
    eventually("an answer of the broker", DEADLINE, async || {
        let problems = shop
            .bus
            .admin()
            .broker(shop.broker.clone())
            .overview()
            .await
            .problems;
        let loss = problems
            .first()
            .filter(|it| it.kind() == ProblemKind::MessagesLost)
            .map(ToString::to_string);
        problems
            .iter()
            .all(|it| it.kind() != ProblemKind::Broker)
            .then_some(loss)
    })
    .await
}

async fn await_checkpoint(shop: &Shop, field: &str, value: i64) {
    let row = format!(r#"outbox_loss WHERE checkpoint LIKE '%"{field}":{value},%"position"%'"#);
    eventually("a checkpoint", DEADLINE, async || {
        shop.count(&row).await == 1
    })
    .await;
}

async fn acknowledge(shop: &Shop) {
    shop.bus
        .admin()
        .broker(shop.broker.clone())
        .act(Action::AcknowledgeLoss("shipping".to_owned()))
        .await
        .unwrap();
    assert_eq!(loss(shop).await, None);
}

async fn a_stream_that_comes_back_empty_is_a_loss(kind: Database) {
    let shop = Shop::open(kind.fresh().await).await;
    let consumer = shop.consumer(&Script::always_ship(), shipping());
    await_checkpoint(&shop, "last_sequence", 0).await;
    consumer.stop().await;
    let relay =
        shop.relay_with(outbox::RelayOptions::default().keep_confirmed(std::time::Duration::ZERO));
    shop.order(1).await;
    shop.await_empty("outbox_event").await;
    shop.nats.wipe().await;
    shop.order(2).await;
    for _ in 0..2 {
        let consumer = shop.consumer(&Script::always_ship(), shipping());
        shop.await_effects([2]).await;
        eventually("the loss in health", DEADLINE, async || {
            sentences(&consumer.health.report())
                .concat()
                .contains("`SHOP` was created again")
        })
        .await;
        consumer.stop().await;
    }
    assert!(
        loss(&shop)
            .await
            .unwrap()
            .contains("`shipping` may have lost messages")
    );
    acknowledge(&shop).await;
    relay.stop().await;
}

test_on!(a_stream_that_comes_back_empty_is_a_loss: postgres, mariadb, mysql, sqlite);

#[tokio::test(flavor = "multi_thread")]
async fn a_shorter_stream_is_a_loss_although_it_has_grown_again() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let (relay, consumer) = (
        shop.relay(),
        shop.consumer(&Script::always_ship(), shipping()),
    );
    shop.order(1).await;
    await_checkpoint(&shop, "last_sequence", 2).await;
    shop.nats.stop().await;
    shop.nats.save();
    shop.nats.restart().await;
    shop.order(2).await;
    await_checkpoint(&shop, "last_sequence", 4).await;
    assert_eq!(loss(&shop).await, None, "a restart loses nothing");
    relay.stop().await;
    consumer.stop().await;

    shop.nats.lose_since_saved().await;
    assert!(
        loss(&shop)
            .await
            .unwrap()
            .contains("has lost its last messages")
    );
    let jetstream = shop.nats.nats().jetstream().await;
    for _ in 0..5 {
        jetstream
            .publish("shop.other", "".into())
            .await
            .unwrap()
            .await
            .unwrap();
    }
    assert!(
        loss(&shop)
            .await
            .unwrap()
            .contains("has lost its last messages")
    );
    acknowledge(&shop).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_that_come_and_go_while_no_process_runs_are_a_loss() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let consumer = shop.consumer(&Script::always_ship(), shipping());
    await_checkpoint(&shop, "last_sequence", 0).await;
    consumer.stop().await;
    let jetstream = shop.nats.nats().jetstream().await;
    jetstream
        .publish("shop.orders.placed", "".into())
        .await
        .unwrap()
        .await
        .unwrap();
    jetstream
        .get_stream("SHOP")
        .await
        .unwrap()
        .purge()
        .await
        .unwrap();
    assert!(loss(&shop).await.unwrap().contains("has deleted messages"));
    let consumer = shop.consumer(&Script::always_ship(), shipping());
    await_checkpoint(&shop, "last_sequence", 1).await;
    acknowledge(&shop).await;
    consumer.stop().await;
}
