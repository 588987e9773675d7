//! A copy of a database cannot act for its original.

use std::{assert_matches, time::Duration};

use outbox::{
    PublishOptions,
    admin::{Action, AdminError},
    handlers,
    relay::Relay,
};
use outbox_tests::{
    Database, NatsServer, Postgres, TestDatabase, chain, count_messages, eventually, sentences,
    set_periods, test_on,
};

use super::support::{
    InvoiceSent, SOON, Service, confirm, count, database, execute, jetstream, prepare, stop,
};

/// A database of production on its own server.
struct Production {
    server: Postgres,
    name: String,
    db: TestDatabase,
}

impl Production {
    async fn start() -> Self {
        let server = Postgres::start().await;
        let url = server.create_database().await;
        let name = url.rsplit('/').next().unwrap().to_owned();
        let db = prepare(TestDatabase::on(Database::Postgres, url).await).await;
        Self { server, name, db }
    }

    /// Starts a base backup on another port. It has the name, the id and the fresh heartbeats of the original.
    async fn copy(&self) -> (Postgres, TestDatabase) {
        let server = self.server.standby().await;
        let admin = outbox_tests::connect(server.server().url(), 1)
            .await
            .unwrap();
        execute(&admin, "SELECT pg_promote()").await;
        let db =
            TestDatabase::on(Database::Postgres, server.server().database_url(&self.name)).await;
        (server, db)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_is_refused_before_it_takes_or_sends_anything() {
    let nats = NatsServer::start().await;
    let production = Production::start().await;
    let shop = Service::new("shop", &production.db, Some(&jetstream(&nats, None).await)).await;
    let running = shop.start(handlers![confirm]).await;
    let (_server, copy) = production.copy().await;
    let staging = Service::new("shop", &copy, Some(&jetstream(&nats, None).await)).await;
    staging.place(100..105).await;
    shop.place(0..20).await;

    let (consumer, relay, alone) = tokio::join!(
        staging.try_start([handlers![confirm]]),
        staging.try_start([]),
        async {
            execute(&staging.db, "DELETE FROM outbox_lease").await;
            Relay::new(&staging.bus, staging.nats.clone().unwrap())
                .dispatch_batch()
                .await
        }
    );
    for error in [
        chain(&consumer.unwrap_err()),
        chain(&relay.unwrap_err()),
        chain(&alone.unwrap_err()),
    ] {
        assert!(error.contains("outbox prepare-copy"), "{error}");
        assert!(
            error.contains(&format!("process {}", std::process::id())),
            "{error}"
        );
    }
    // The relay of another service would send the same events, and a command would change the original's consumers.
    let depot = Service::new("depot", &copy, staging.nats.as_ref()).await;
    let error = chain(&depot.try_start([]).await.unwrap_err());
    assert!(error.contains("service `shop` also runs"), "{error}");
    execute(&staging.db, "DELETE FROM outbox_process").await;
    let removal = staging
        .admin()
        .run(Action::RemoveConsumer("mails".to_owned()), "ann", "")
        .await;
    assert_matches!(removal, Err(AdminError::Refused(why)) if why.contains("outbox prepare-copy"));

    // Another process of the original is admitted.
    let second = shop.start(handlers![confirm]).await;
    shop.await_mails(0..20).await;
    assert_eq!(count(&staging.db, "mails").await, 0);
    assert_eq!(count(&staging.db, "outbox_event").await, 5);
    assert_eq!(sentences(&running.health().report()), [""; 0]);
    stop([running, second]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_starts_without_nats_stays_out_when_nats_returns() {
    let nats = NatsServer::start().await;
    let production = Production::start().await;
    let shop = Service::new("shop", &production.db, Some(&jetstream(&nats, None).await)).await;
    let running = shop.start(handlers![confirm]).await;
    let (_server, copy) = production.copy().await;
    execute(&copy.connection, "DELETE FROM outbox_lease").await;

    let link = outbox_tests::Proxy::start(nats.nats().url()).await;
    let behind_link = outbox::JetStream::connect(link.through(nats.nats().url()))
        .await
        .unwrap();
    link.cut().await;
    let staging = Service::new("shop", &copy, Some(&behind_link)).await;
    staging.place(100..105).await;
    let started = staging.runtime([handlers![confirm]]).start().await.unwrap();
    let says = async |text: &str| {
        let problems = sentences(&started.health().report());
        problems
            .iter()
            .any(|problem| problem.contains(text))
            .then_some(())
            .ok_or(format!("{problems:?}"))
    };
    eventually("the outage", SOON, async || says("NATS").await).await;
    link.restore().await;
    eventually("the refusal", SOON, async || {
        says("outbox prepare-copy").await
    })
    .await;
    shop.place(0..20).await;
    shop.await_mails(0..20).await;
    assert_eq!(count(&staging.db, "outbox_event").await, 5);
    stop([running, started]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_databases_that_have_started_apart_report_each_other() {
    set_periods(|periods| periods.copy_question = Duration::from_secs(1));
    let nats = NatsServer::start().await;
    let link = outbox_tests::Proxy::start(nats.nats().url()).await;
    let first = database(Database::Postgres).await;
    let shop = Service::new(
        "shop",
        &first,
        Some(
            &outbox::JetStream::connect(link.through(nats.nats().url()))
                .await
                .unwrap(),
        ),
    )
    .await;
    let running = shop.try_start([]).await.unwrap();
    link.cut().await;
    let second = database(Database::Postgres).await;
    let other = Service::new("shop", &second, Some(&jetstream(&nats, None).await)).await;
    let admitted = other.try_start([]).await.unwrap();
    link.restore().await;

    let is_reported = || {
        sentences(&running.health().report())
            .iter()
            .any(|problem| problem.contains("also runs with another database"))
    };
    eventually("the report", SOON, async || is_reported()).await;
    stop([admitted]).await;
    eventually("its end", SOON, async || !is_reported()).await;
    stop([running]).await;
}

/// The database plays the original first, and then its copy.
async fn a_prepared_copy_sends_nothing_of_its_original(kind: Database) {
    let db = database(kind).await;
    let live = NatsServer::start().await;
    let shop = Service::new("shop", &db, Some(&jetstream(&live, None).await)).await;
    let running = shop.start(handlers![confirm]).await;
    shop.place(0..5).await;
    shop.await_mails(0..5).await;
    execute(&shop.db, "INSERT INTO closed VALUES (1)").await;
    shop.place(5..6).await;
    shop.await_letters(&["rejected"]).await;
    execute(&shop.db, "DELETE FROM closed").await;
    let refused = shop
        .bus
        .admin()
        .run(Action::PrepareCopy, "ann", "by mistake")
        .await;
    assert_matches!(refused, Err(AdminError::Refused(why)) if why.contains("can be the original"));
    stop([running]).await;
    shop.place(6..8).await;
    let tx = shop.bus.begin().await.unwrap();
    let soon = PublishOptions::new()
        .delay(Duration::from_millis(1))
        .name("reminder");
    shop.bus
        .publish_with(&tx, &InvoiceSent { number: 8 }, soon)
        .await
        .unwrap();
    tx.commit().await.unwrap();

    shop.bus
        .admin()
        .run(Action::PrepareCopy, "ann", "for staging")
        .await
        .unwrap();
    // The original's consumers refuse the copy, also while no process of the original runs.
    let misdirected = Service::new("shop", &db, Some(&jetstream(&live, None).await)).await;
    let error = chain(&misdirected.refusal(handlers![confirm]).await);
    assert!(error.contains("namespace"), "{error}");
    let error = chain(&misdirected.try_start([]).await.unwrap_err());
    assert!(error.contains("namespace"), "{error}");

    let own = NatsServer::start().await;
    let staging = Service::new("shop", &db, Some(&jetstream(&own, Some("staging")).await)).await;
    let running = staging.start(handlers![confirm]).await;
    staging.place(20..22).await;
    staging.await_mails((0..5).chain(20..22)).await;
    staging.await_drained("mails").await;
    let context = own.nats().jetstream().await;
    let stream = context
        .stream_by_subject("staging.shop.orders.placed")
        .await
        .unwrap();
    assert_eq!(count_messages(&context, &stream).await, 2);
    assert_eq!(sentences(&running.health().report()), [""; 0]);
    stop([running]).await;
}
test_on!(a_prepared_copy_sends_nothing_of_its_original: postgres, mariadb, mysql, sqlite);
