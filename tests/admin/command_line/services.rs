//! Several services, and services that move or end.

use outbox::{Bus, JetStream, Running, StreamSpec, admin::MessageFilter, error::RuntimeError};
use outbox_tests::{Database, NatsServer, TestDatabase, chain, eventually};

use super::{Cli, run};
use crate::{
    guide::procedures::{await_effects, order, record, with_effects},
    support::shop::{Act, DEADLINE, Script, Shop, connect, shipping},
};

/// Runs `outbox` with NATS, and checks what it says.
async fn says(db: &TestDatabase, nats: &NatsServer, arguments: &str, expected: &str) {
    let said = run(&db.url, Some(nats.nats().url()), arguments).await;
    assert!(said.contains(expected), "{arguments}: {said}");
}

/// The services `shop` and `billing` share NATS and the name of a consumer, which rejects each order.
async fn services_keep_their_dead_letters(databases: [&TestDatabase; 2], nats: &NatsServer) {
    let mut services = Vec::new();
    for (name, db) in ["shop", "billing"].into_iter().zip(databases) {
        let bus = Bus::new(name, db.connection.clone());
        bus.migrate().await.unwrap();
        let broker = JetStream::builder().namespace("staging");
        let broker = broker.stream(StreamSpec::new("SHOP", ["shop.>"]));
        let broker = broker.connect(nats.nats().url()).await.unwrap();
        let runtime = bus.runtime().broker(broker.clone()).consumer(shipping());
        let running = runtime.state(Script::new(|_, _| Act::Reject)).start().await;
        services.push((bus.admin().broker(broker), running.unwrap(), bus));
    }
    order(&services[0].2, 1..4).await;
    let dead = async |service: usize| {
        let letters = services[service]
            .0
            .dead_letters(&MessageFilter::default())
            .await;
        letters.unwrap().len()
    };
    eventually("three dead letters of each service", DEADLINE, async || {
        (dead(0).await, dead(1).await) == (3, 3)
    })
    .await;

    let [db, other] = databases;
    let mut discard = "dead discard --all --yes".to_owned();
    if db.url == other.url {
        says(db, nats, &discard, "several services: `billing`, `shop`").await;
        discard.push_str(" --service shop");
    }
    says(
        db,
        nats,
        "dead discard --all --yes --service shpo",
        "`shop`",
    )
    .await;
    says(
        db,
        nats,
        &format!("{discard} --nats-namespace production"),
        "with namespace `staging`",
    )
    .await;
    assert_eq!((dead(0).await, dead(1).await), (3, 3));
    says(db, nats, &discard, "3 dead letters discarded").await;
    assert_eq!((dead(0).await, dead(1).await), (0, 3));
    says(
        other,
        nats,
        "check --service billing",
        "3 messages could not be handled",
    )
    .await;
    says(other, nats, "audit --service billing", "no entries").await;
    says(db, nats, "migrate", "up to date").await;
    for (_, running, _) in services {
        running.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn services_in_one_database_keep_their_dead_letters() {
    let db = Database::Postgres.fresh().await;
    services_keep_their_dead_letters([&db, &db], &NatsServer::start().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn services_in_two_databases_keep_their_dead_letters() {
    let (first, second) = (
        Database::Postgres.fresh().await,
        Database::Sqlite.fresh().await,
    );
    services_keep_their_dead_letters([&first, &second], &NatsServer::start().await).await;
}

/// A new process of the service `shop`.
async fn start(db: &TestDatabase, nats: &NatsServer) -> Result<Running, RuntimeError> {
    let runtime = Bus::new("shop", db.connection.clone()).runtime();
    let runtime = runtime.broker(connect(nats).await);
    runtime.consumer(outbox::handlers![record]).start().await
}

/// The database was created anew. The error of the start names the command.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_database_takes_over() {
    let old = Shop::open(Database::Sqlite.fresh().await).await;
    let nats = &old.nats;
    let running = start(&old.db, nats).await.unwrap();
    order(&old.bus, 1..2).await;
    old.await_effects([1]).await;
    running.stop().await.unwrap();

    let new = with_effects(Database::Sqlite).await;
    says(&new, nats, "check", "has no tables of outbox").await;
    says(&new, nats, "migrate", "up to date").await;
    let refused = chain(&start(&new, nats).await.unwrap_err());
    assert!(
        refused.contains("outbox take-over --service shop"),
        "{refused}"
    );
    says(&new, nats, "take-over", "--service").await;
    says(
        &new,
        nats,
        "take-over --service shop --reason recreated",
        "shop_shipping",
    )
    .await;
    let running = start(&new, nats).await.unwrap();
    order(&Bus::new("shop", new.connection.clone()), 2..3).await;
    await_effects(&new, [2]).await;
    says(&new, nats, "audit", "recreated").await;
    assert!(start(&old.db, nats).await.is_err());
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_is_removed() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let (db, nats) = (&shop.db, &shop.nats);
    let running = start(db, nats).await.unwrap();
    order(&shop.bus, 1..2).await;
    shop.await_effects([1]).await;
    for command in ["remove-consumer shipping --yes", "forget"] {
        says(db, nats, command, "still runs").await;
    }
    running.stop().await.unwrap();
    // A copy of the database names the same NATS.
    Cli::new(&db.url)
        .says("remove-consumer shipping --yes", 1, "set NATS_URL")
        .await;
    says(db, nats, "remove-consumer shipping", "--yes").await;
    assert_eq!(shop.count("outbox_inbox").await, 1);

    says(db, nats, "remove-consumer shipping --yes", "is removed").await;
    assert_eq!(shop.count("outbox_inbox").await, 0);
    let stream = nats.nats().jetstream().await.get_stream("SHOP").await;
    assert_eq!(stream.unwrap().cached_info().state.consumer_count, 0);
    says(db, nats, "forget", "is forgotten").await;
    assert!(shop.bus.admin().processes().await.unwrap().is_empty());
}
