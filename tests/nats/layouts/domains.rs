//! Two JetStream domains share an account. The subject of an acknowledgement names no domain.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use outbox::{Backoff, JetStream, nats::Topology};
use outbox_core::broker::{BrokerErrorKind, Confirmed, Inspect, SubscribingBroker};
use outbox_tests::{NatsConfig, NatsLayout, NatsServer, NatsSystem, chain, eventually};

use super::{Site, await_problem, connect};
use crate::{
    nats::{SOON, message, owner, publish, publisher, pull, shop, spec},
    support::shop::{Act, DEADLINE, Script, shipping},
};

const TWIN: &str = "another JetStream";

async fn at_hub(system: &NatsSystem) -> JetStream {
    shop()
        .connect(system.servers[0].nats().url())
        .await
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_domain_gets_no_consumer_with_the_same_name() {
    let system = NatsSystem::start(NatsLayout::TwoDomains).await;
    let (hub, edge) = (Site::open().await, Site::open().await);
    let running = hub
        .start(at_hub(&system).await, Script::always_ship(), shipping())
        .await
        .unwrap();
    hub.order(0..1).await;
    hub.await_effects(0..1).await;
    let refused = edge
        .start(connect(&system).await, Script::always_ship(), shipping())
        .await;
    let refusal = chain(&refused.unwrap_err());
    assert!(
        refusal.contains(TWIN) && refusal.contains("namespace"),
        "{refusal}"
    );

    let separate = shop()
        .namespace("edge")
        .connect(system.url())
        .await
        .unwrap();
    let at_edge = edge
        .start(separate, Script::always_ship(), shipping())
        .await
        .unwrap();
    edge.order(1..6).await;
    edge.await_effects(1..6).await;
    at_edge.stop().await.unwrap();
    running.stop().await.unwrap();
}

/// Both consumers are created while the link is down, so no start can be refused.
#[tokio::test(flavor = "multi_thread")]
async fn messages_that_another_domain_has_acknowledged_are_read_again() {
    let system = NatsSystem::start(NatsLayout::TwoDomains).await;
    system.link().cut().await;
    let hub = at_hub(&system).await.with_owner(&owner("shop", "hub"));
    drop(
        hub.subscribe(&spec("shipping", &["shop.orders.placed"]))
            .await
            .unwrap(),
    );

    let edge = Site::open().await;
    let is_repaired = Arc::new(AtomicBool::new(false));
    let of_script = Arc::clone(&is_repaired);
    let script = Script::new(move |_, _| {
        if of_script.load(Ordering::SeqCst) {
            Act::Ship
        } else {
            Act::Fail
        }
    });
    let consumer = shipping().options(|it| {
        it.max_attempts(1000)
            .backoff(Backoff::fixed(Duration::from_secs(2)))
    });
    let running = edge
        .start(connect(&system).await, script.clone(), consumer)
        .await
        .unwrap();
    edge.order(1..6).await;
    eventually("five failures", DEADLINE, async || {
        (1..6).all(|number| script.starts(number) > 0)
    })
    .await;

    system.link().restore().await;
    system.await_jetstream().await;
    let at_hub = system.servers[0].nats().connect().await;
    let jetstream = system.servers[1].nats().jetstream().await;
    eventually(
        "the hub's acknowledgements reach the edge",
        DEADLINE,
        async || {
            for sequence in 1..6 {
                let subject = format!("$JS.ACK.SHOP.shop_shipping.1.{sequence}.{sequence}.0.0");
                at_hub.publish(subject, "+ACK".into()).await.unwrap();
            }
            let stream = jetstream.get_stream("SHOP").await.unwrap();
            stream
                .consumer_info("shop_shipping")
                .await
                .unwrap()
                .num_ack_pending
                == 0
        },
    )
    .await;
    await_problem(&running.health(), TWIN).await;

    is_repaired.store(true, Ordering::SeqCst);
    assert!(hub.remove_consumer("shipping").await.unwrap());
    edge.await_effects(1..6).await;
    running.stop().await.unwrap();
}

/// The relay would otherwise look for the event in its own domain, and publish it again and again.
#[tokio::test(flavor = "multi_thread")]
async fn an_event_in_a_stream_of_another_domain_is_not_lost() {
    let system = NatsSystem::start(NatsLayout::TwoDomains).await;
    drop(at_hub(&system).await);
    let publisher = publisher(&JetStream::connect(system.url()).await.unwrap()).await;
    let mut message = message("shop.a", "a");
    let id = message.id.unwrap();
    message.headers.append("ce-id", id.to_string());
    let ack = eventually("a confirmation", SOON, async || {
        publisher.publish(message.clone()).await
    })
    .await;
    let mut confirmed = Confirmed {
        id,
        stream: ack.stream.to_string(),
        sequence: ack.sequence,
        size: Some(1),
    };
    assert!(!publisher.has_lost(&confirmed).await.unwrap());
    confirmed.sequence += 1;
    assert!(publisher.has_lost(&confirmed).await.unwrap());
}

/// The server removes its own domain from a subject before it checks the permissions.
#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_is_understood_with_a_domain() {
    let without = |denied: &[&str]| {
        format!(r#"{{ publish: {{ allow: ">", deny: {denied:?} }}, subscribe: ">" }}"#)
    };
    let config = NatsConfig::default()
        .domain("hub")
        .user("admin", "admin")
        .user_with_permissions(
            "modest",
            "modest",
            &without(&["$JS.API.INFO", "$JS.API.STREAM.NAMES"]),
        )
        .user_with_permissions("blind", "blind", &without(&["$JS.API.CONSUMER.INFO.>"]));
    let server = NatsServer::start_with(config).await;
    let connect = async |user: &str, topology| {
        let builder = shop()
            .domain("hub")
            .topology(topology)
            .user_and_password(user, user);
        builder.connect(server.nats().url()).await.unwrap()
    };
    let spec = spec("shipping", &["shop.a"]);
    drop(
        connect("admin", Topology::Ensure)
            .await
            .subscribe(&spec)
            .await
            .unwrap(),
    );

    let broker = connect("modest", Topology::Verify).await;
    let mut subscription = broker.subscribe(&spec).await.unwrap();
    publish(&publisher(&broker).await, "shop.a", "a").await;
    pull(&mut subscription, SOON).await;

    let refused = connect("blind", Topology::Verify)
        .await
        .subscribe(&spec)
        .await
        .unwrap_err();
    assert_eq!(refused.kind(), BrokerErrorKind::Configuration);
    assert!(
        chain(&refused).contains("$JS.API.CONSUMER.INFO.SHOP.shipping"),
        "{refused}"
    );
}
