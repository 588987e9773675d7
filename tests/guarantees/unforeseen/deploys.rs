//! Incidents that a deploy causes.

use outbox::{HandlerError, IntegrationEvent, handler, handlers};
use serde::{Deserialize, Serialize};

use super::scene::{Broker, CONSUMER, Course, PACE, Scene, execute};

pub(super) async fn a_deploy_renames_a_field(broker: Broker) {
    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.orders.placed")]
    struct Renamed {
        order_number: i64,
    }

    let scene = Scene::open(broker).await;
    let tx = scene.producer.begin().await.unwrap();
    for order_number in 1..=5 {
        execute(&tx, &format!("INSERT INTO orders VALUES ({order_number})")).await;
        let event = Renamed { order_number };
        scene.producer.publish(&tx, &event).await.unwrap();
    }
    tx.commit().await.unwrap();
    let unreadable = ["missing field", "decode", "deserializ"];
    scene.expect(&[CONSUMER, &unreadable]).await;
}

pub(super) async fn a_deploy_renames_a_subject(broker: Broker) {
    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.orders.created")]
    struct OrderCreated {}

    #[handler(consumer = "packing")]
    async fn pack(_: OrderCreated) -> Result<(), HandlerError> {
        Ok(())
    }

    let mut scene = Scene::open(broker).await;
    scene.keep_ordering().await;
    scene.await_shipped(10).await;
    scene.traffic.shutdown().await;
    let producer = scene.producer.clone();
    let order = async move || {
        let tx = producer.begin().await.unwrap();
        execute(&tx, "INSERT INTO orders VALUES (0)").await;
        producer.publish(&tx, &OrderCreated {}).await.unwrap();
        tx.commit().await.unwrap();
    };
    order().await;
    scene.traffic.spawn(async move {
        loop {
            tokio::time::sleep(PACE).await;
            order().await;
        }
    });
    let cause: [&[&str]; 2] = [&["shop.orders.created"], &["no consumer"]];
    scene.watch(&cause, Course::Lags).await;

    let _deployed = scene.start(scene.producer.runtime().consumer(handlers![pack]));
    scene.await_well().await;
}

pub(super) async fn a_deploy_turns_the_relay_off(broker: Broker) {
    let mut scene = Scene::open(broker).await;
    scene.service.take().unwrap().stop().await;
    scene.service = Some(scene.start(scene.runtime().without_relay()));
    scene.keep_ordering().await;
    let gone = [
        "not running",
        "no relay",
        "none running",
        "stopped",
        "start",
    ];
    scene.expect(&[&["relay"], &gone]).await;
}

pub(super) async fn a_migration_renames_a_column(broker: Broker) {
    let mut scene = Scene::open(broker).await;
    execute(
        &scene.db.connection,
        "ALTER TABLE stock RENAME items TO pieces",
    )
    .await;
    scene.keep_ordering().await;
    let gone = ["does not exist", "missing", "unknown column"];
    scene.expect(&[CONSUMER, &["items"], &gone]).await;
}

pub(super) async fn the_consumer_is_scaled_to_zero(broker: Broker) {
    let mut scene = Scene::open(broker).await;
    let _relay = scene.start(scene.producer.runtime());
    scene.service.take().unwrap().stop().await;
    scene.keep_ordering().await;
    let gone = [
        "not running",
        "no instance",
        "no running",
        "no process runs",
        "nobody",
        "stopped",
    ];
    scene.expect(&[CONSUMER, &gone]).await;
}
