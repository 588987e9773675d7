//! A copy of a database cannot act for its original.

use std::{assert_matches, time::Duration};

use outbox::{
    JetStream, PublishOptions, StreamSpec,
    admin::{Action, AdminError},
    handlers,
    relay::Relay,
};
use outbox_tests::{
    Database, NatsServer, Postgres, Proxy, TestDatabase, chain, count_messages, eventually,
    sentences, test_on,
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

    let link = Proxy::start(nats.nats().url()).await;
    let behind_link = JetStream::connect(link.through(nats.nats().url()))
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

/// What production cannot reach while its copy starts.
#[derive(Clone, Copy)]
enum Outage {
    Nats,
    Database,
}

async fn a_copy_that_starts_during_an_outage_is_displaced(outage: Outage) {
    let nats = NatsServer::start().await;
    let production = Production::start().await;
    let url = production.server.server().database_url(&production.name);
    let (to_nats, to_database) = (
        Proxy::start(nats.nats().url()).await,
        Proxy::start(&url).await,
    );
    let broker = JetStream::builder().stream(StreamSpec::new("SHOP", ["shop.>"]));
    let broker = broker
        .connect(to_nats.through(nats.nats().url()))
        .await
        .unwrap();
    let behind_link = TestDatabase::on(Database::Postgres, to_database.through(&url)).await;
    let shop = Service::new("shop", &behind_link, Some(&broker)).await;
    let running = shop.start(handlers![confirm]).await;
    let other = database(Database::Postgres).await;
    let depot = Service::new("depot", &other, Some(&jetstream(&nats, None).await)).await;
    let publishing = depot.try_start([]).await.unwrap();
    let (_server, copy) = production.copy().await;
    let staging = Service::new("shop", &copy, depot.nats.as_ref()).await;

    let link = match outage {
        Outage::Nats => &to_nats,
        Outage::Database => &to_database,
    };
    link.cut().await;
    let admitted = staging.start(handlers![confirm]).await;
    depot.place(0..20).await;
    eventually("the copy's mails", SOON, async || {
        count(&staging.db, "mails").await > 0
    })
    .await;
    link.restore().await;

    let is_displaced = || {
        let report = admitted.health().report();
        report.consumers.iter().all(|consumer| consumer.paused)
            && sentences(&report)
                .iter()
                .any(|problem| problem.contains("outbox prepare-copy"))
    };
    eventually("the copy's pause", SOON, async || is_displaced()).await;
    depot.place(20..40).await;
    shop.await_mails(0..40).await;
    assert_eq!(count(&staging.db, "mails WHERE number >= 20").await, 0);
    stop([running]).await;
    // The copy stays out during a deploy of production.
    let running = shop.start(handlers![confirm]).await;
    assert!(is_displaced());
    stop([running, admitted, publishing]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_starts_while_production_lacks_nats_is_displaced() {
    a_copy_that_starts_during_an_outage_is_displaced(Outage::Nats).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_starts_while_production_lacks_its_database_is_displaced() {
    a_copy_that_starts_during_an_outage_is_displaced(Outage::Database).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dump_under_another_name_needs_a_command() {
    let nats = NatsServer::start().await;
    let production = Production::start().await;
    let shop = Service::new("shop", &production.db, Some(&jetstream(&nats, None).await)).await;
    stop([shop.try_start([]).await.unwrap()]).await;
    shop.place(0..3).await;
    let admin = outbox_tests::connect(production.server.server().url(), 1)
        .await
        .unwrap();
    let name = &production.name;
    execute(
        &admin,
        &format!("ALTER DATABASE {name} ALLOW_CONNECTIONS false"),
    )
    .await;
    execute(
        &admin,
        &format!(
            "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE datname = '{name}'"
        ),
    )
    .await;
    execute(&admin, &format!("CREATE DATABASE staging TEMPLATE {name}")).await;
    let copy = TestDatabase::on(
        Database::Postgres,
        production.server.server().database_url("staging"),
    )
    .await;

    let own = NatsServer::start().await;
    let staging = Service::new("shop", &copy, Some(&jetstream(&own, None).await)).await;
    let error = chain(&staging.try_start([]).await.unwrap_err());
    assert!(error.contains("outbox prepare-copy"), "{error}");
    let relay = Relay::new(&staging.bus, staging.nats.clone().unwrap());
    let error = chain(&relay.dispatch_batch().await.unwrap_err());
    assert!(error.contains("outbox take-over --service shop"), "{error}");
    assert_eq!(count(&staging.db, "outbox_event").await, 3);

    staging.operate(Action::TakeOver).await;
    let running = staging.start(handlers![confirm]).await;
    staging.await_mails(0..3).await;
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
