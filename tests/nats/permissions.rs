//! Missing permissions are named at once, and few are needed.

use std::{
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use outbox::{
    Bus, HandlerError, IntegrationEvent, JetStream, RelayOptions, SeaOrm, State, StreamSpec,
    admin::Action, handler, handlers, nats::Topology,
};
use outbox_core::{
    broker::{BrokerErrorKind, FailureKind, Inspect, Owner, SubscribingBroker},
    store::RuntimeStore,
};
use outbox_tests::{
    Database, NatsConfig, NatsServer, Operate, TestDatabase, chain, create_stream, eventually,
};
use sea_orm::{ConnectionTrait, TransactionTrait};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{RECOVERY, SOON, dead_letter, message, owner, publish, publisher, pull, shop, spec};
use crate::support::shop::numbers;

const ALL: &str = r#"{ publish: ">", subscribe: ">" }"#;

async fn server(permissions: &str) -> NatsServer {
    let config = NatsConfig::default()
        .user_with_permissions("admin", "admin", ALL)
        .user_with_permissions("app", "app", permissions);
    NatsServer::start_with(config).await
}

fn url(server: &NatsServer, user: &str) -> String {
    server
        .nats()
        .url()
        .replace("nats://", &format!("nats://{user}:{user}@"))
}

async fn admin(server: &NatsServer) -> async_nats::jetstream::Context {
    let options =
        async_nats::ConnectOptions::with_user_and_password("admin".into(), "admin".into());
    async_nats::jetstream::new(server.nats().connect_with(options).await)
}

#[tokio::test]
async fn a_subject_that_may_not_be_published_to_is_rejected_at_once() {
    let server = server(r#"{ publish: ["shop.good"], subscribe: ["_INBOX.>"] }"#).await;
    create_stream(&admin(&server).await, "SHOP", &["shop.>"]).await;
    let broker = JetStream::connect(url(&server, "app"))
        .await
        .expect("connect");
    let publisher = publisher(&broker).await;
    for _ in 0..3 {
        let (bad, good) = tokio::join!(
            publisher.publish(message("shop.bad", "a")),
            publisher.publish(message("shop.good", "a")),
        );
        let failure = bad.expect_err("refused");
        assert_eq!(failure.kind(), FailureKind::Rejected);
        assert!(
            failure
                .to_string()
                .contains("Permissions Violation for Publish to \"shop.bad\""),
            "{failure}"
        );
        good.expect("published");
    }
}

#[tokio::test]
async fn an_inbox_that_may_not_be_read_is_named() {
    let server = server(r#"{ publish: [">"], subscribe: ["_INBOX_app.>"] }"#).await;
    create_stream(&admin(&server).await, "SHOP", &["shop.>"]).await;
    let error = JetStream::connect(url(&server, "app")).await.map(drop);
    if let Err(error) = &error {
        assert!(
            chain(&error).contains("Permissions Violation for Subscription"),
            "{error}"
        );
    }
    let broker = JetStream::builder().connect(url(&server, "app")).await;
    if let Ok(broker) = broker {
        let publisher = publisher(&broker).await;
        let failure = publisher
            .publish(message("shop.a", "a"))
            .await
            .expect_err("never confirmed");
        assert_eq!(failure.kind(), FailureKind::Unavailable);
        assert!(
            failure
                .to_string()
                .contains("Permissions Violation for Subscription"),
            "{failure}"
        );
    }
    // With the prefix that the user has, it works.
    let broker = JetStream::builder()
        .inbox_prefix("_INBOX_app")
        .connect(url(&server, "app"))
        .await
        .expect("connect");
    publish(&publisher(&broker).await, "shop.a", "a").await;
}

/// The permissions of some rows of the table in the crate's documentation.
fn documented(rows: &[&str]) -> String {
    let page = include_str!("../../outbox-nats/docs/crate.md");
    let (_, page) = page
        .split_once("# Permissions")
        .expect("a chapter of permissions");
    let mut subjects = Vec::new();
    for row in rows {
        let line = page.lines().find_map(|line| {
            let (who, permissions) = line.strip_prefix("| ")?.split_once(" | ")?;
            (who == *row).then_some(permissions)
        });
        let permissions = line.unwrap_or_else(|| panic!("no row {row:?}"));
        subjects.extend(permissions.split('`').skip(1).step_by(2));
    }
    format!(r#"{{ publish: {subjects:?}, subscribe: ["_INBOX_app.>", "$OUTBOX.shop.>"] }}"#)
}

const CONSUMING: [&str; 6] = [
    "everyone",
    "every runtime",
    "consumer",
    "relay and consumer, to look into the stream",
    "consumer, to return to its position",
    "consumer, for its dead letters",
];

/// A server with a user for each role, on which somebody with all permissions has put everything in place.
async fn server_with_roles(owner: &Owner) -> NatsServer {
    let config = NatsConfig::default()
        .user_with_permissions("admin", "admin", ALL)
        .user_with_permissions(
            "relay",
            "relay",
            &documented(&[
                "everyone",
                "every runtime",
                "relay",
                "relay and consumer, to look into the stream",
            ]),
        )
        .user_with_permissions("consumer", "consumer", &documented(&CONSUMING))
        .user_with_permissions(
            "operator",
            "operator",
            &documented(&["everyone", "operator of dead letters"]),
        );
    let server = NatsServer::start_with(config).await;
    let spec = spec("shipping", &["shop.a"]);
    let setup = shop()
        .connect(url(&server, "admin"))
        .await
        .expect("connect")
        .with_owner(owner);
    drop(setup.subscribe(&spec).await.expect("subscribe"));
    server
}

async fn bound(server: &NatsServer, user: &str, owner: &Owner) -> JetStream {
    let builder = JetStream::builder()
        .topology(Topology::Verify)
        .inbox_prefix("_INBOX_app")
        .stream(StreamSpec::new("SHOP", ["shop.>"]));
    builder
        .connect(url(server, user))
        .await
        .expect("connect")
        .with_owner(owner)
}

/// The table in the crate's documentation, as a server sees it.
#[tokio::test]
async fn the_documented_permissions_are_enough() {
    let owner = owner("shop", "production");
    let server = server_with_roles(&owner).await;
    let spec = spec("shipping", &["shop.a"]);
    let start = Instant::now();
    let broker = bound(&server, "relay", &owner).await;
    publish(&publisher(&broker).await, "shop.a", "a").await;

    let broker = bound(&server, "consumer", &owner).await;
    let mut subscription = broker.subscribe(&spec).await.expect("subscribe");
    let delivered = pull(&mut subscription, SOON).await;
    delivered.handle.in_progress().await.expect("sent");
    let letter = dead_letter("shipping", &delivered);
    broker.copy_dead_letter(&letter).await.expect("stored");
    broker
        .copy_dead_letter(&letter)
        .await
        .expect("stored again");
    delivered
        .handle
        .terminate("given up")
        .await
        .expect("terminated");

    let operator = bound(&server, "operator", &owner).await;
    operator
        .delete_copy("shipping", &letter.origin)
        .await
        .expect("deleted");
    assert!(
        start.elapsed() < SOON,
        "something timed out: {:?}",
        start.elapsed()
    );
    let stored = outbox_tests::count_messages(&admin(&server).await, "OUTBOX_DLQ_shop").await;
    assert_eq!(stored, 0);
}

#[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.a")]
struct OrderPlaced {
    number: i64,
}

/// Rejects each order once, so that it comes from the dead letters the second time.
#[handler(consumer = "shipping")]
async fn ship(order: OrderPlaced, seen: State<Arc<Mutex<Vec<i64>>>>) -> Result<(), HandlerError> {
    let mut seen = seen.lock().expect("no panic");
    let again = seen.contains(&order.number);
    seen.push(order.number);
    if again {
        Ok(())
    } else {
        Err(HandlerError::reject("not this time"))
    }
}

#[tokio::test]
async fn permissions_are_not_called_missing_while_nats_does_not_answer() {
    let owner = owner("shop", "production");
    let server = server_with_roles(&owner).await;
    let relay = bound(&server, "relay", &owner).await;
    server.freeze();
    let error = relay.missing_rights(&Default::default()).await;
    let error = error.expect_err("the server is frozen");
    assert_eq!(error.kind(), BrokerErrorKind::Unavailable);
}

/// The service `shop` in `db`, which owns what is on a [`server_with_roles`].
async fn service_with_roles(db: &TestDatabase) -> (Bus, NatsServer, Owner) {
    let store = SeaOrm::new(db.connection.clone());
    store.migrate().await.expect("migrate");
    let bus = Bus::new("shop", store);
    let server = server_with_roles(&owner("shop", "earlier")).await;
    let setup = shop()
        .connect(url(&server, "admin"))
        .await
        .expect("connect");
    bus.admin()
        .broker(setup.clone())
        .run(Action::TakeOver, "test", "new database")
        .await
        .expect("taken over");
    let letters = admin(&server).await.get_stream("OUTBOX_DLQ_shop").await;
    let metadata = letters
        .expect("the stream")
        .cached_info()
        .config
        .metadata
        .clone();
    let mut owner = owner("shop", "");
    owner.installation = metadata["outbox.installation"].parse().expect("an id");
    (bus, server, owner)
}

/// The inbox is pruned after the cancellations, so a refusal here would keep its rows, too.
#[tokio::test]
async fn the_documented_permissions_let_old_cancellations_be_pruned() {
    let db = Database::Sqlite.fresh().await;
    let (bus, server, owner) = service_with_roles(&db).await;
    let broker = bound(&server, "consumer", &owner).await;
    let runtime = bus.runtime().without_relay().broker(broker.clone());
    let runtime = runtime.state(Arc::<Mutex<Vec<i64>>>::default());
    let running = runtime.consumer(handlers![ship]).start().await;
    let running = running.expect("the consumer starts");
    let tx = bus.begin().await.expect("begin");
    let _ = bus.cancel(&tx, Uuid::now_v7()).await.expect("requested");
    let backdate = tx.execute_unprepared("UPDATE outbox_job SET changed_at = 0");
    backdate.await.expect("updated");
    tx.commit().await.expect("commit");

    let broker = outbox::Broker::new(broker);
    let pruning = bus.store().prune_jobs(&broker, Duration::from_hours(1));
    pruning.await.expect("pruned");
    let left = numbers(&db.connection, "SELECT COUNT(*) AS number FROM outbox_job").await;
    assert_eq!(left, [0]);
    running.stop().await.expect("stopped");
}

/// A relay and a consumer work, lose their connection and go on, and the server has refused nothing.
#[tokio::test]
async fn the_documented_permissions_cause_no_violation() {
    let db = Database::Sqlite.fresh().await;
    let (bus, server, owner) = service_with_roles(&db).await;
    let seen = Arc::<Mutex<Vec<i64>>>::default();
    let relay = bus
        .runtime()
        .broker(bound(&server, "relay", &owner).await)
        .relay(RelayOptions::default());
    let consumer = bus
        .runtime()
        .without_relay()
        .broker(bound(&server, "consumer", &owner).await)
        .state(seen.clone())
        .consumer(handlers![ship]);
    let health = consumer.health();
    let running = [
        relay.start().await.expect("the relay starts"),
        consumer.start().await.expect("the consumer starts"),
    ];
    let operator = bus.admin().broker(bound(&server, "operator", &owner).await);
    for number in [1, 2] {
        let tx = db.connection.begin().await.expect("begin");
        bus.publish(&tx, &OrderPlaced { number })
            .await
            .expect("published");
        tx.commit().await.expect("commit");
        let letters = eventually("a dead letter", RECOVERY, async || {
            let letters = operator.dead_letters(&Default::default()).await.ok()?;
            (letters.len() == 1 && health.report().dead_letters == Some(1)).then_some(letters)
        })
        .await;
        assert!(operator.replay(letters[0].id).await.expect("replayed"));
        eventually("a replay", RECOVERY, async || {
            let seen = seen.lock().expect("no panic").clone();
            seen.ends_with(&[number, number]) && health.report().dead_letters == Some(0)
        })
        .await;
        server.restart().await;
    }
    for running in running {
        running.stop().await.expect("it had started");
    }
    let log = server.log();
    let refused: Vec<_> = log
        .lines()
        .filter(|line| line.contains("Violation"))
        .collect();
    assert!(refused.is_empty(), "{refused:#?}");

    // The next relay does not know the size of its kept events, so it first asks for a temporary consumer.
    let relay = bus.runtime().broker(bound(&server, "relay", &owner).await);
    let running = relay.start().await.expect("the relay starts");
    let tx = db.connection.begin().await.expect("begin");
    bus.publish(&tx, &OrderPlaced { number: 3 })
        .await
        .expect("published");
    tx.commit().await.expect("commit");
    eventually("the next event", RECOVERY, async || {
        numbers(
            &db.connection,
            "SELECT COUNT(*) AS number FROM outbox_event",
        )
        .await
            == [0]
    })
    .await;
    running.stop().await.expect("it had started");
}

#[tokio::test]
async fn the_start_names_the_permissions_that_positions_need() {
    let rows = [
        "everyone",
        "every runtime",
        "relay",
        "consumer",
        "consumer, for its dead letters",
    ];
    let server = server(&documented(&rows)).await;
    let owner = owner("shop", "production");
    let setup = shop()
        .connect(url(&server, "admin"))
        .await
        .expect("connect")
        .with_owner(&owner);
    let spec = spec("shipping", &["shop.a"]);
    drop(setup.subscribe(&spec).await.expect("subscribe"));
    let refused = bound(&server, "app", &owner).await.subscribe(&spec).await;
    let error = chain(&refused.map(drop).expect_err("refused"));
    for missing in [
        "STREAM.MSG.GET.SHOP`",
        "CONSUMER.DELETE.SHOP.shop_shipping`",
    ] {
        assert!(error.contains(missing), "{error}");
    }
}

/// A request that is due every few seconds is refused once a minute.
#[tokio::test]
async fn a_missing_permission_does_not_fill_the_log() {
    let server = server(r#"{ publish: ["shop.>"], subscribe: ["_INBOX.>"] }"#).await;
    let broker = JetStream::connect(url(&server, "app"))
        .await
        .expect("connect");
    for _ in 0..5 {
        let error = broker.consumers().await.expect_err("refused");
        assert_eq!(error.kind(), BrokerErrorKind::Configuration);
        assert!(chain(&error).contains("$JS.API.STREAM.NAMES"), "{error}");
    }
    let question = "$JS.API.STREAM.NAMES";
    assert_eq!(
        server.log().matches(question).count(),
        1,
        "{}",
        server.log()
    );
}

#[tokio::test]
async fn the_error_names_the_missing_permission() {
    let all_but = |deny: &str| {
        format!(r#"{{ publish: {{ allow: ">", deny: ["{deny}"] }}, subscribe: ">" }}"#)
    };
    for (deny, topology) in [
        ("$JS.API.CONSUMER.INFO.SHOP.c", Topology::Verify),
        ("$JS.API.CONSUMER.INFO.SHOP.c", Topology::Ensure),
        ("$JS.API.CONSUMER.CREATE.>", Topology::Ensure),
    ] {
        let server = server(&all_but(deny)).await;
        create_stream(&admin(&server).await, "SHOP", &["shop.>"]).await;
        let builder = JetStream::builder().topology(topology);
        let broker = builder.connect(url(&server, "app")).await.expect("connect");
        let error = broker
            .subscribe(&spec("c", &["shop.a"]))
            .await
            .expect_err("refused");
        assert_eq!(error.kind(), BrokerErrorKind::Configuration);
        let right = deny.trim_end_matches('>');
        assert!(chain(&error).contains(right), "{error}");
    }
}

#[tokio::test]
async fn a_refused_pull_and_a_refused_acknowledgement_show() {
    let all_but = |deny: &str| {
        format!(r#"{{ publish: {{ allow: ">", deny: ["{deny}"] }}, subscribe: ">" }}"#)
    };

    let server = server(&all_but("$JS.API.CONSUMER.MSG.NEXT.>")).await;
    let broker = shop().connect(url(&server, "app")).await.expect("connect");
    let mut subscription = broker
        .subscribe(&spec("c", &["shop.a"]))
        .await
        .expect("subscribe");
    let pulled = tokio::time::timeout(Duration::from_secs(5), subscription.pull(1)).await;
    let error = pulled.expect("in time").expect_err("refused");
    assert_eq!(error.kind(), BrokerErrorKind::Configuration);
    assert!(
        chain(&error).contains("Permissions Violation for Publish to"),
        "{error}"
    );

    let server = self::server(&all_but("$JS.ACK.>")).await;
    let broker = shop().connect(url(&server, "app")).await.expect("connect");
    let mut subscription = broker
        .subscribe(&spec("c", &["shop.a"]))
        .await
        .expect("subscribe");
    publish(&publisher(&broker).await, "shop.a", "a").await;
    let delivered = pull(&mut subscription, SOON).await;
    for _ in 0..2 {
        let error = delivered.handle.ack().await.expect_err("refused");
        assert_eq!(error.kind(), BrokerErrorKind::Configuration);
        assert!(chain(&error).contains("Permissions Violation"), "{error}");
    }
    delivered
        .handle
        .in_progress()
        .await
        .expect_err("refused before");
}

/// Acknowledgements in the newer form reach the server as well.
#[tokio::test]
async fn newer_acknowledgements_work() {
    let flag = "feature_flags { js_ack_fc_v2: true }";
    let server = NatsServer::start_with(NatsConfig::default().extra(flag)).await;
    let broker = shop().connect(server.nats().url()).await.expect("connect");
    let mut subscription = broker
        .subscribe(&spec("c", &["shop.a"]))
        .await
        .expect("subscribe");
    publish(&publisher(&broker).await, "shop.a", "a").await;
    let delivered = pull(&mut subscription, SOON).await;
    eprintln!("{:?}", delivered.handle);
    assert_eq!(
        (delivered.origin.stream.as_str(), delivered.origin.sequence),
        ("SHOP", 1)
    );
    delivered.handle.ack().await.expect("acknowledged");
    let pending = subscription.pending().await.expect("pending");
    assert_eq!(pending.ack_pending, 0);
}
