//! A real build of the previous release runs beside this one. `tests/previous-release/run` builds it, and runs this test.

#[path = "../previous-release/src/mails.rs"]
mod mails;

use std::ops::Range;

use outbox::{
    admin::{Action, MessageFilter, Selection},
    handlers,
};
use outbox_tests::{Child, Database, NatsServer, Postgres, TestDatabase, chain, eventually};

use self::mails::{MailDue, send};
use super::{
    scene::{Scene, await_silence, pass_two_watches},
    support::{SOON, Service, column, execute, jetstream, stop},
};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a build of the previous release: `.ci/full previous` runs it"]
async fn both_releases_share_a_move_a_dead_letter_and_a_rollback() {
    let program =
        std::env::var("OUTBOX_TEST_PREVIOUS_RELEASE").expect("run `tests/previous-release/run`");
    let server = NatsServer::start().await;
    let db = Database::Postgres.fresh().await;
    for table in ["calls", "mails", "closed"] {
        execute(
            &db.connection,
            &format!("CREATE TABLE {table} (number BIGINT)"),
        )
        .await;
    }
    execute(&db.connection, "INSERT INTO closed VALUES (3), (25)").await;
    let start_old = async || {
        let old = Child::spawn(&program, &[&db.url, server.nats().url()], &[]);
        old.line_with("started", SOON).await;
        old
    };
    let stop_old = async |old: Child| {
        old.terminate();
        assert!(old.exit(SOON).await.success(), "{}", old.printed());
    };

    // The previous release creates the tables, and this one migrates them while it runs.
    let old = start_old().await;
    let shop = Service::new("shop", &db, Some(&jetstream(&server, None).await)).await;
    shop.bus.migrate().await.unwrap();
    let publish = async |numbers: Range<i64>| {
        shop.publish(&Vec::from_iter(numbers.map(|number| MailDue { number })))
            .await
    };
    publish(0..10).await;
    shop.await_letters(&["rejected"]).await;

    // The first record comes from the rows of the previous release.
    let letters = || handlers![send].named("letters");
    let runtime = |consumer| shop.runtime([consumer]).state(shop.db.clone());
    let error = chain(&shop.try_run(runtime(letters())).await.unwrap_err());
    assert!(error.contains(r#".moved_from("mails")"#), "{error}");
    let error = chain(&shop.try_run(shop.bus.runtime()).await.unwrap_err());
    assert!(error.contains(r#".replaces_broker("nats")"#), "{error}");

    let new = shop
        .try_run(runtime(letters().moved_from("mails")))
        .await
        .unwrap();
    publish(10..50).await;
    shop.await_letters(&["rejected"; 4]).await;
    stop_old(old).await;
    publish(50..60).await;
    shop.await_drained("letters").await;

    let old = start_old().await;
    publish(60..80).await;
    stop([new]).await;
    publish(80..90).await;
    execute(&db.connection, "DELETE FROM closed").await;
    shop.operate(Action::Replay(Selection::Matching(
        MessageFilter::for_consumer("mails"),
    )))
    .await;
    shop.await_drained("mails").await;

    let new = shop.try_run(runtime(letters())).await.unwrap();
    stop_old(old).await;
    shop.await_letters(&[]).await;
    let numbers = async |table: &str| {
        column::<i64>(
            &shop.db,
            &format!("SELECT number FROM {table} ORDER BY number"),
        )
        .await
    };
    eventually("the mails", SOON, async || {
        numbers("mails").await.len() >= 90
    })
    .await;
    shop.await_drained("letters").await;
    stop([new]).await;
    for table in ["mails", "calls"] {
        assert_eq!(numbers(table).await, Vec::from_iter(0..90), "{table}");
    }
}

/// The position stays where the previous release reads it, so that release needs no inbox row before it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a build of the previous release: `.ci/full previous` runs it"]
async fn an_upgrade_and_a_rollback_after_pruning_repeat_nothing() {
    let program =
        std::env::var("OUTBOX_TEST_PREVIOUS_RELEASE").expect("run `tests/previous-release/run`");
    let postgres = Postgres::start().await;
    let url = postgres.create_database().await;
    let mut scene = Scene::with(TestDatabase::on(Database::Postgres, url).await).await;
    for table in ["calls", "mails", "closed"] {
        execute(
            &scene.db.connection,
            &format!("CREATE TABLE {table} (number BIGINT)"),
        )
        .await;
    }
    let start_old = async |scene: &Scene| {
        let old = Child::spawn(&program, &[&scene.db.url, scene.nats.nats().url()], &[]);
        old.line_with("started", SOON).await;
        old
    };
    let handle = async |scene: &Scene, numbers: Range<i64>| {
        scene
            .web
            .publish(&Vec::from_iter(numbers.map(|number| MailDue { number })))
            .await;
        scene.await_published().await;
        scene.await_acknowledged(0).await;
    };

    // The killed process leaves its durable ahead of its position.
    let old = start_old(&scene).await;
    handle(&scene, 0..10).await;
    old.kill();
    let durables = scene.durables().await;
    scene.shop.bus.migrate().await.unwrap();
    scene.new_process().await;
    let runtime = scene
        .shop
        .runtime([handlers![send]])
        .state(scene.shop.db.clone());
    let new = scene.shop.try_run(runtime).await.unwrap();
    handle(&scene, 10..20).await;
    postgres.stop().await;
    postgres.restart().await;
    handle(&scene, 20..30).await;
    pass_two_watches().await;
    await_silence(&new).await;
    stop([new]).await;

    execute(&scene.db.connection, "DELETE FROM outbox_inbox").await;
    let _old = start_old(&scene).await;
    handle(&scene, 30..40).await;
    assert_eq!(scene.durables().await, durables);
    let calls: Vec<i64> = column(
        &scene.db.connection,
        "SELECT number FROM calls ORDER BY number",
    )
    .await;
    assert_eq!(calls, Vec::from_iter(0..40));
}
