//! One service name in several databases on one NATS.

use std::assert_matches;

use futures_util::TryStreamExt;
use outbox::admin::Action;
use outbox::{error::RuntimeError, handlers};
use outbox_tests::{
    Database, NatsServer, TestDatabase, chain, count_messages, eventually, shared_postgres, unique,
};
use sea_orm::DatabaseConnection;
use uuid::Uuid;

use super::support::{SOON, Service, confirm, count, database, execute, jetstream, stop};

fn name_of(db: &TestDatabase) -> &str {
    db.url.rsplit('/').next().unwrap()
}

fn assert_names_both(error: &str, own: &TestDatabase, owner: &TestDatabase) {
    for part in [
        name_of(own),
        name_of(owner),
        "outbox take-over --service shop",
    ] {
        assert!(error.contains(part), "{part}: {error}");
    }
}

/// The broker refuses the start, with both installations and the step that ends the conflict.
async fn assert_refused(service: &Service, own: &TestDatabase, owner: &TestDatabase) {
    let error = service.refusal(handlers![confirm]).await;
    assert_matches!(error, RuntimeError::Broker(_));
    let error = chain(&error);
    assert_names_both(&error, own, owner);
    let words = error.split(|letter: char| !letter.is_ascii_hexdigit() && letter != '-');
    let mut ids: Vec<Uuid> = words.filter_map(|word| word.parse().ok()).collect();
    ids.retain(|id| !name_of(own).contains(&id.simple().to_string()));
    ids.retain(|id| !name_of(owner).contains(&id.simple().to_string()));
    ids.dedup();
    assert_eq!(ids.len(), 2, "{error}");
}

/// Takes over as soon as NATS has noticed that the previous owner has stopped.
async fn take_over(service: &Service) -> String {
    let nats = service.nats.as_ref().unwrap();
    let take = async || {
        service
            .bus
            .admin()
            .broker(nats.clone())
            .run(Action::TakeOver, "ann", "restored")
            .await
            .map_err(|error| chain(&error))
    };
    eventually("the takeover", SOON, take).await.summary
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_database_is_refused_until_it_takes_over() {
    let server = NatsServer::start().await;
    let nats = jetstream(&server, None).await;
    let (first, second) = (
        database(Database::Postgres).await,
        database(Database::Postgres).await,
    );
    let old = Service::new("shop", &first, Some(&nats)).await;
    let new = Service::new("shop", &second, Some(&nats)).await;
    let running = old.start(handlers![confirm]).await;
    assert_refused(&new, &second, &first).await;
    old.place(0..10).await;
    old.await_mails(0..10).await;
    stop([running]).await;
    assert_refused(&new, &second, &first).await;

    let taken = take_over(&new).await;
    assert!(taken.contains("shop_mails"), "{taken:?}");
    assert_eq!(
        new.bus.admin().audit_log(None, 10).await.unwrap()[0].action,
        "take-over"
    );
    let running = new.start(handlers![confirm]).await;
    let error = chain(&old.refusal(handlers![confirm]).await);
    assert!(error.contains("also runs with another database"), "{error}");
    new.place(10..20).await;
    // Its inbox is empty, so only the durable's position keeps the first ten from being handled again.
    new.await_mails(10..20).await;
    stop([running]).await;
    assert_refused(&old, &first, &second).await;
    assert_eq!(count(&new.db, "mails").await, 10);
    assert_eq!(count(&old.db, "mails").await, 10);
}

/// Copies a database with all its rows. That needs the original without sessions.
async fn copy_of(db: &TestDatabase) -> TestDatabase {
    let (server, original, name) = (shared_postgres().await, name_of(db), unique("copy"));
    let admin: DatabaseConnection = outbox_tests::connect(server.url(), 1).await.unwrap();
    for sql in [
        format!("ALTER DATABASE {original} ALLOW_CONNECTIONS false"),
        format!(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '{original}'"
        ),
        format!("CREATE DATABASE {name} TEMPLATE {original}"),
    ] {
        execute(&admin, &sql).await;
    }
    TestDatabase::on(Database::Postgres, server.database_url(&name)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_the_database_is_refused_until_it_takes_over() {
    let server = NatsServer::start().await;
    let nats = jetstream(&server, None).await;
    let original = database(Database::Postgres).await;
    let shop = Service::new("shop", &original, Some(&nats)).await;
    let running = shop.start(handlers![confirm]).await;
    shop.place(0..10).await;
    shop.await_mails(0..10).await;
    stop([running]).await;

    let copy = copy_of(&original).await;
    let shop = Service::new("shop", &copy, Some(&nats)).await;
    assert_names_both(
        &chain(&shop.refusal(handlers![confirm]).await),
        &copy,
        &original,
    );
    take_over(&shop).await;
    let running = shop.start(handlers![confirm]).await;
    shop.place(10..20).await;
    shop.await_mails(0..20).await;
    stop([running]).await;
    assert_eq!(count(&shop.db, "mails").await, 20);
}

/// A SQLite file of the same name in another folder stands for a database of the same name on another server.
#[tokio::test(flavor = "multi_thread")]
async fn a_copy_with_the_same_name_is_refused_while_the_original_runs() {
    let server = NatsServer::start().await;
    let nats = jetstream(&server, None).await;
    let original = database(Database::Sqlite).await;
    let shop = Service::new("shop", &original, Some(&nats)).await;
    let running = shop.start(handlers![confirm]).await;
    let admin = shop.bus.admin().broker(nats.clone());
    eventually("the original waits for messages", SOON, async || {
        let consumers = admin.overview().await.consumers;
        let mut progress = consumers.iter().filter_map(|it| it.progress.as_ref());
        progress.any(|it| it.read == Some(true))
    })
    .await;

    let folder = tempfile::tempdir().unwrap();
    let file = folder
        .path()
        .join(name_of(&original).split('?').next().unwrap());
    execute(&shop.db, &format!("VACUUM INTO '{}'", file.display())).await;
    let copy = TestDatabase::on(Database::Sqlite, format!("sqlite://{}", file.display())).await;
    let an_hour_later = "UPDATE outbox_process SET heartbeat_at = heartbeat_at - 3600000000";
    execute(&copy.connection, an_hour_later).await;
    let staging = Service::new("shop", &copy, Some(&jetstream(&server, None).await)).await;
    let error = chain(&staging.refusal(handlers![confirm]).await);
    assert!(error.contains("outbox prepare-copy"), "{error}");
    shop.place(0..10).await;
    shop.await_mails(0..10).await;
    stop([running]).await;

    // As after a failover. The copy lacks the first ten effects, and gets them again.
    let running = staging.start(handlers![confirm]).await;
    staging.place(10..20).await;
    staging.await_mails(0..20).await;
    stop([running]).await;
}

/// Two databases of the service `shop` publish 100 events each.
async fn assert_separate(namespaces: [Option<&str>; 2]) {
    let server = NatsServer::start().await;
    let context = server.nats().jetstream().await;
    let mut shops = Vec::new();
    let mut running = Vec::new();
    for (namespace, numbers) in namespaces.into_iter().zip([0..100, 100..200]) {
        let db = database(Database::Postgres).await;
        let shop = Service::new("shop", &db, Some(&jetstream(&server, namespace).await)).await;
        running.push(shop.start(handlers![confirm]).await);
        shops.push((shop, numbers, namespace));
    }
    for (shop, numbers, _) in &shops {
        shop.place(numbers.clone()).await;
    }
    for (shop, numbers, _) in &shops {
        shop.await_mails(numbers.clone()).await;
    }
    stop(running).await;
    for (shop, _, namespace) in &shops {
        assert_eq!(count(&shop.db, "mails").await, 100);
        let prefix = namespace.map(|name| format!("{name}_")).unwrap_or_default();
        let stream = format!("{prefix}SHOP");
        assert_eq!(count_messages(&context, &stream).await, 100);
        let stream = context.get_stream(stream).await.unwrap();
        let durables: Vec<_> = stream.consumer_names().try_collect().await.unwrap();
        assert_eq!(durables, [format!("{prefix}shop_mails")]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_events_of_a_tenant_take_effect_only_in_its_database() {
    assert_separate([Some("acme"), Some("globex")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn staging_with_a_namespace_runs_beside_production_without() {
    assert_separate([None, Some("staging")]).await;
}
