//! A settled message can lack the inbox row that a comparison looks for. It is not delivered again.

use std::time::Duration;

use outbox::{
    Consumer, HandlerError, Json, Running, State,
    admin::{Action, Selection},
    handler, handlers,
};
use outbox_tests::{Database, Postgres, eventually};
use serde_json::Value;

use super::{
    scene::{Scene, await_silence, pass_two_watches},
    support::{OrderPlaced, Outside, SOON, count, database, execute, stop},
};

const RELEASE: &str = "release";

/// Holds the ack floor until [`release`], so that the position stays before the later messages.
#[handler(consumer = "calls")]
async fn hold(_: OrderPlaced, outside: State<Outside>) -> Result<(), HandlerError> {
    let is_released = outside.calls().iter().any(|call| call == RELEASE);
    is_released.ok_or_else(|| HandlerError::unavailable_for("not yet", Duration::from_secs(1)))
}

#[handler(consumer = "calls", subject = "shop.visits")]
async fn visit(visit: Json<Value>, outside: State<Outside>) -> Result<(), HandlerError> {
    outside.call(visit.0.to_string());
    Ok(())
}

#[handler(consumer = "calls", subject = "shop.visits", id = |visit| visit.payload.0.as_i64().unwrap())]
async fn visit_by_id(visit: Json<Value>, outside: State<Outside>) -> Result<(), HandlerError> {
    outside.call(visit.0.to_string());
    Ok(())
}

async fn publish_behind_a_hold(scene: &Scene, payload: &'static str) {
    scene.place(0..1).await;
    let context = scene.nats.nats().jetstream().await;
    context
        .publish("shop.visits", payload.into())
        .await
        .unwrap()
        .await
        .unwrap();
    scene.await_acknowledged(1).await;
}

async fn release(scene: &Scene, running: Running) {
    scene.shop.outside.call(RELEASE);
    scene.await_acknowledged(0).await;
    pass_two_watches().await;
    await_silence(&running).await;
    stop([running]).await;
    assert_eq!(
        count(&scene.shop.db, "outbox_queue WHERE last_seq > 0").await,
        0
    );
}

async fn deploy(old: Consumer, new: Consumer) {
    let mut scene = Scene::with(database(Database::Postgres).await).await;
    let running = scene.shop.start(old).await;
    publish_behind_a_hold(&scene, "7").await;
    stop([running]).await;
    // The list forgets a process an hour after its stop.
    execute(&scene.shop.db, "DELETE FROM outbox_process").await;
    scene.new_process().await;
    release(&scene, scene.shop.start(new).await).await;
    assert_eq!(scene.shop.outside.calls(), ["7", RELEASE]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deploy_that_changes_the_ids_repeats_no_call() {
    tokio::join!(
        deploy(handlers![hold, visit], handlers![hold, visit_by_id]),
        deploy(handlers![hold, visit_by_id], handlers![hold, visit]),
        deploy(
            handlers![hold, visit].without_inbox(),
            handlers![hold, visit]
        ),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erased_letter_without_an_id_stays_erased_after_a_crash() {
    let server = Postgres::start().await;
    let scene = Scene::on(&server.create_database().await).await;
    let context = scene.nats.nats().jetstream().await;
    let mut config = context
        .get_stream("SHOP")
        .await
        .unwrap()
        .cached_info()
        .config
        .clone();
    config.deny_delete = true;
    context.update_stream(config).await.unwrap();
    let running = scene.shop.start(handlers![hold, visit_by_id]).await;
    publish_behind_a_hold(&scene, r#""ann@example.org""#).await;
    scene.shop.await_letters(&["undecodable"]).await;
    let letters = scene
        .shop
        .admin()
        .dead_letters(&Default::default())
        .await
        .unwrap();
    scene
        .shop
        .operate(Action::Erase(Selection::from(
            outbox::admin::MessageRef::from(letters[0].id),
        )))
        .await;
    server.restart().await;
    eventually("the database", SOON, async || scene.shop.db.ping().await).await;
    release(&scene, running).await;
    scene.shop.await_letters(&[]).await;
}
