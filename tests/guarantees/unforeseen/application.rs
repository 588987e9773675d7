//! Incidents in the service's own code.

use std::sync::Arc;

use sea_orm::TransactionTrait;
use tokio::sync::Notify;

use super::scene::{Broker, CONSUMER, Fault, PACE, POOL_SIZE, Scene, order};

pub(super) async fn the_application_leaks_its_pool(broker: Broker) {
    let mut scene = Scene::open(broker).await;
    let mut leaked = Vec::new();
    for _ in 0..POOL_SIZE {
        leaked.push(scene.app.pool.begin().await.unwrap());
    }
    scene.keep_ordering().await;
    let empty = ["exhausted", "timed out", "no free", "in use"];
    scene.expect(&[&["pool"], &empty]).await;
}

pub(super) async fn a_third_party_never_answers(broker: Broker) {
    let mut scene = Scene::open(broker).await;
    scene.break_handler(Fault::Hangs);
    scene.keep_ordering().await;
    let hangs = [
        "hang",
        "stuck",
        "timed out",
        "timeout",
        "running for",
        "not finish",
    ];
    scene.expect(&[CONSUMER, &["handler"], &hangs]).await;
}

pub(super) async fn the_handler_panics_without_its_setting(broker: Broker) {
    let mut scene = Scene::open(broker).await;
    scene.break_handler(Fault::Panics);
    scene.keep_ordering().await;
    scene.expect(&[CONSUMER, &["panic"]]).await;
}

pub(super) async fn a_message_crashes_the_service_again_and_again(broker: Broker) {
    let mut scene = Scene::open(broker).await;
    let (mut service, crash) = (scene.service.take().unwrap(), Arc::new(Notify::new()));
    scene.break_handler(Fault::Crashes(Arc::clone(&crash)));
    order(&scene.producer, 1).await;
    let supervisor = async {
        loop {
            crash.notified().await;
            service.abort().await;
            println!("crashed");
            tokio::time::sleep(PACE).await;
            service = scene.start(scene.runtime());
        }
    };
    let cause = [CONSUMER, &["crash", "restart", "died", "dies", "killed"]];
    tokio::select! {
        () = supervisor => {}
        () = scene.expect(&cause) => {}
    }
}
