//! The services of one database share its relay, so they need the same broker.

use std::{assert_matches, time::Duration};

use outbox::admin::Action;
use outbox::{JetStream, admin::AdminError, error::RuntimeError, handlers};
use outbox_tests::sentences;
use outbox_tests::{Database, NatsServer, chain, count_messages, eventually, test_on};

use super::support::{Service, confirm, count, database, jetstream, stop};
use crate::support::shop::DEADLINE;

async fn assert_conflict(service: &Service) {
    let error = service.refusal(handlers![confirm]).await;
    assert_matches!(error, RuntimeError::BrokerConflict(_));
    let error = chain(&error);
    for part in [
        "`shop`",
        "`depot`",
        "NATS",
        "prefix",
        "target",
        "outbox forget --service shop",
    ] {
        assert!(error.contains(part), "{part}: {error}");
    }
}

/// The shop starts first.
async fn refused_until_forgotten(kind: Database, brokers: [Option<&JetStream>; 2]) {
    let db = database(kind).await;
    let shop = Service::new("shop", &db, brokers[0]).await;
    let depot = Service::new("depot", &db, brokers[1]).await;
    let running = shop.start(handlers![confirm]).await;
    assert_conflict(&depot).await;
    let forgotten = shop
        .bus
        .admin()
        .run(Action::ForgetService, "ann", "retired")
        .await;
    assert_matches!(forgotten, Err(AdminError::Refused(_)));
    assert_eq!(sentences(&running.health().report()), [""; 0]);
    stop([running]).await;
    assert_conflict(&depot).await;
    // The refused starts do not count against the shop.
    stop([shop.start(handlers![confirm]).await]).await;

    shop.bus
        .admin()
        .run(Action::ForgetService, "ann", "retired")
        .await
        .unwrap();
    assert_eq!(
        shop.bus.admin().audit_log(None, 10).await.unwrap()[0].action,
        "forget"
    );
    let running = depot.start(handlers![confirm]).await;
    depot.place(0..10).await;
    depot.await_mails(0..10).await;
    stop([running]).await;
}

async fn another_kind_of_broker_is_refused_in_both_orders(kind: Database) {
    let server = NatsServer::start().await;
    let nats = jetstream(&server, None).await;
    refused_until_forgotten(kind, [Some(&nats), None]).await;
    let nats = jetstream(&server, Some("second")).await;
    refused_until_forgotten(kind, [None, Some(&nats)]).await;
}

test_on!(another_kind_of_broker_is_refused_in_both_orders: postgres, mysql, sqlite);

#[tokio::test(flavor = "multi_thread")]
async fn another_namespace_is_refused_in_both_orders() {
    for namespaces in [[None, Some("staging")], [Some("staging"), None]] {
        let server = NatsServer::start().await;
        let first = jetstream(&server, namespaces[0]).await;
        let second = jetstream(&server, namespaces[1]).await;
        refused_until_forgotten(Database::Sqlite, [Some(&first), Some(&second)]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_service_changes_its_broker_by_a_rolling_deploy() {
    let server = NatsServer::start().await;
    let db = database(Database::Postgres).await;
    let old = Service::new("shop", &db, None).await;
    let new = Service::new("shop", &db, Some(&jetstream(&server, None).await)).await;
    let old_build = old.start(handlers![confirm]).await;
    old.place(0..10).await;
    let new_build = new
        .try_run(
            new.runtime([handlers![confirm]])
                .replaces_broker("database"),
        )
        .await
        .unwrap();
    old.place(10..20).await;
    new.place(20..30).await;
    stop([old_build]).await;
    new.place(30..40).await;
    new.await_mails(0..40).await;
    stop([new_build]).await;
    assert_eq!(count(&new.db, "mails").await, 40);
    let in_nats = count_messages(&server.nats().jetstream().await, "SHOP").await;
    assert!(in_nats >= 10, "{in_nats}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_old_broker_is_allowed_and_reported_until_an_operator_forgets_it() {
    // The real period is ten minutes.
    outbox_tests::set_periods(|periods| periods.rollout = Duration::from_secs(1));
    let server = NatsServer::start().await;
    let db = database(Database::Postgres).await;
    let old = Service::new("shop", &db, None).await;
    let new = Service::new("shop", &db, Some(&jetstream(&server, None).await)).await;
    stop([old.start(handlers![confirm]).await]).await;
    let declared = |service: &Service| {
        service
            .runtime([handlers![confirm]])
            .replaces_broker("database")
    };
    let changed = new.try_run(declared(&new)).await.unwrap();
    let is_reported = || {
        sentences(&changed.health().report())
            .iter()
            .any(|it| it.contains("outbox forget-broker database"))
    };
    eventually("the report", DEADLINE, async || is_reported()).await;

    // The new build without its `.broker(..)` contradicts its own declaration.
    assert_matches!(
        old.try_run(declared(&old)).await,
        Err(RuntimeError::BrokerConflict(_))
    );
    let rolled_back = old.start(handlers![confirm]).await;
    let forget = || Action::ForgetBroker("database".to_owned());
    assert_matches!(
        old.admin().run(forget(), "ann", "too early").await,
        Err(AdminError::Refused(_))
    );
    stop([rolled_back]).await;

    new.operate(forget()).await;
    eventually("its end", DEADLINE, async || !is_reported()).await;
    assert_matches!(
        old.refusal(handlers![confirm]).await,
        RuntimeError::BrokerConflict(_)
    );
    stop([changed, new.start(handlers![confirm]).await]).await;
}
