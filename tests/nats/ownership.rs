//! Durables and dead letters belong to one service in one database.

use std::time::Duration;

use outbox::{JetStream, nats::Topology};
use outbox_core::broker::{DeadLetterBroker, DeliveryHandle, SubscribingBroker, Subscription};
use outbox_tests::{NatsServer, eventually};

use super::{
    SOON, assert_refused, dead_letter, owner, publish, publisher, pull, servers, shop, spec, text,
};

const STEP: &str = "outbox take-over --service shop";

async fn connect(server: &NatsServer) -> JetStream {
    shop().connect(server.nats().url()).await.expect("connect")
}

async fn names(broker: &JetStream) -> Vec<String> {
    let consumers = broker.consumers().await.expect("a list");
    consumers
        .into_iter()
        .map(|consumer| consumer.name)
        .collect()
}

#[tokio::test]
async fn services_with_one_consumer_name_share_nothing() {
    let server = NatsServer::start().await;
    let broker = connect(&server).await;
    let [shop, billing] =
        ["shop", "billing"].map(|service| broker.owned_by(&owner(service, "one")));
    let mails = spec("mails", &["shop.a"]);
    publish(&publisher(&broker).await, "shop.a", "a").await;
    for service in [&shop, &billing] {
        let mut subscription = service.subscribe(&mails).await.expect("subscribe");
        drop(service.subscribe_replays(&mails).await.expect("subscribe"));
        let letter = dead_letter("mails", &pull(&mut subscription, SOON).await);
        assert_eq!(service.dead_letter(&letter).await.expect("stored"), 1);
        assert_eq!(names(service).await, ["mails"]);
    }
    assert!(shop.discard(1).await.expect("discarded"));
    assert_eq!(billing.dead_letter_count().await.expect("a count"), 1);

    assert!(billing.remove_consumer("mails").await.expect("removed"));
    assert!(!billing.remove_consumer("mails").await.expect("no consumer"));
    assert_eq!(billing.dead_letter_count().await.expect("a count"), 1);
    let jetstream = server.nats().jetstream().await;
    for (stream, durable, exists) in [
        ("SHOP", "shop_mails", true),
        ("OUTBOX_DLQ_shop", "shop_mails-replay", true),
        ("SHOP", "billing_mails", false),
        ("OUTBOX_DLQ_billing", "billing_mails-replay", false),
    ] {
        let stream = jetstream.get_stream(stream).await.expect("the stream");
        assert_eq!(
            stream.consumer_info(durable).await.is_ok(),
            exists,
            "{durable}"
        );
    }
}

#[tokio::test]
async fn another_installation_is_refused_until_it_takes_over() {
    for server in servers().await {
        let (first, second) = (owner("shop", "first"), owner("shop", "second"));
        let old = connect(&server).await.owned_by(&first);
        let new = connect(&server).await.owned_by(&second);
        let ids = [&first, &second].map(|owner| owner.installation.to_string());
        let both = [
            "`first`",
            "`second`",
            &ids[0],
            &ids[1],
            STEP,
            ".namespace(..)",
        ];
        let mails = spec("mails", &["shop.a"]);
        let mut subscription = old.subscribe(&mails).await.expect("subscribe");
        // There is no dead-letter stream yet, so the durable is what refuses.
        assert_refused(new.subscribe(&spec("mails", &["shop.b"])).await, &both);
        assert_refused(
            new.unsubscribe(&spec("mails", &["shop.b"]), "shop.a").await,
            &both,
        );
        assert_refused(new.remove_consumer("mails").await, &both);
        assert_eq!(
            old.consumers().await.expect("a list")[0].subjects,
            ["shop.a"]
        );
        assert!(
            new.dead_letters(None, 0, 10)
                .await
                .expect("no stream")
                .is_empty()
        );

        drop(old.subscribe_replays(&mails).await.expect("subscribe"));
        let publisher = publisher(&old).await;
        publish(&publisher, "shop.a", "dead").await;
        let delivered = pull(&mut subscription, SOON).await;
        let letter = dead_letter("mails", &delivered);
        let number = old.dead_letter(&letter).await.expect("stored");
        delivered.handle.ack().await.expect("acknowledged");
        assert_refused(new.subscribe(&spec("other", &["shop.a"])).await, &both);
        assert_refused(new.subscribe_replays(&mails).await, &both);
        assert_refused(new.dead_letter(&letter).await, &both);
        assert_refused(new.dead_letters(None, 0, 10).await, &both);
        assert_refused(new.latest_dead_letters(10).await, &both);
        assert_refused(new.dead_letter_by_number(number).await, &both);
        assert_refused(new.dead_letter_count().await, &both);
        assert_refused(new.replay(number).await, &both);
        assert_refused(new.discard(number).await, &both);
        assert!(names(&new).await.is_empty());

        eventually("an open pull request", SOON, async || {
            let _ = tokio::time::timeout(Duration::from_millis(20), subscription.pull(1)).await;
            old.consumers().await.expect("a list")[0].read == Some(true)
        })
        .await;
        assert_refused(new.take_over().await, &["`first`", "still reads"]);
        subscription.close().await;
        let mut taken = new.take_over().await.expect("taken over");
        taken.sort();
        assert_eq!(
            taken,
            ["OUTBOX_DLQ_shop", "shop_mails", "shop_mails-replay"]
        );
        assert!(new.take_over().await.expect("taken over").is_empty());

        publish(&publisher, "shop.a", "next").await;
        assert_refused(subscription.pending().await, &both);
        assert_refused(subscription.pull(1).await, &both);
        let mut subscription = new.subscribe(&mails).await.expect("subscribe");
        assert_eq!(text(&pull(&mut subscription, SOON).await), "next");
        assert_eq!(new.dead_letter_count().await.expect("a count"), 1);
    }
}

#[tokio::test]
async fn joined_names_that_collide_are_refused() {
    let server = NatsServer::start().await;
    let broker = connect(&server).await;
    let [shop, europe] = ["shop", "shop_eu"].map(|service| broker.owned_by(&owner(service, "one")));
    drop(
        europe
            .subscribe(&spec("mails", &["shop.a"]))
            .await
            .expect("subscribe"),
    );
    let refused = shop.subscribe(&spec("eu_mails", &["shop.a"])).await;
    assert_refused(
        refused,
        &[
            "`shop_eu_mails`",
            "service `shop_eu`",
            "service `shop`",
            "Rename",
        ],
    );
    assert!(shop.take_over().await.expect("nothing to take").is_empty());
    assert!(!shop.remove_consumer("eu_mails").await.expect("no consumer"));
    assert!(names(&shop).await.is_empty());
    assert_eq!(names(&europe).await, ["mails"]);
}

#[tokio::test]
async fn a_missing_owner_is_recorded_unless_the_topology_is_verified() {
    for server in servers().await {
        let by_hand = shop().dead_letters("OUTBOX_DLQ_shop", "outbox.dlq.shop");
        let by_hand = by_hand.connect(server.nats().url()).await.expect("connect");
        for name in ["shop_mails", "shop_stock"] {
            drop(
                by_hand
                    .subscribe(&spec(name, &["shop.a"]))
                    .await
                    .expect("subscribe"),
            );
        }
        let verifying = shop()
            .topology(Topology::Verify)
            .connect(server.nats().url())
            .await;
        let verifying = verifying.expect("connect").owned_by(&owner("shop", "one"));
        let ensuring = connect(&server).await.owned_by(&owner("shop", "one"));
        let (mails, stock) = (spec("mails", &["shop.a"]), spec("stock", &["shop.a"]));
        assert_refused(verifying.subscribe(&mails).await, &["no owner", STEP]);
        drop(ensuring.subscribe(&mails).await.expect("subscribe"));
        drop(verifying.subscribe(&mails).await.expect("it has an owner"));
        assert_eq!(
            verifying.take_over().await.expect("taken over"),
            ["shop_stock"]
        );
        drop(verifying.subscribe(&stock).await.expect("it has an owner"));

        drop(
            by_hand
                .subscribe_replays(&spec("c", &[]))
                .await
                .expect("subscribe"),
        );
        assert_refused(verifying.dead_letter_count().await, &["no owner", STEP]);
        drop(ensuring.subscribe_replays(&mails).await.expect("subscribe"));
        assert_eq!(verifying.dead_letter_count().await.expect("a count"), 0);
    }
}

#[tokio::test]
async fn a_move_of_subjects_leaves_a_foreign_durable_alone() {
    let server = NatsServer::start().await;
    let first = connect(&server).await.owned_by(&owner("shop", "first"));
    let mails = spec("mails", &["shop.a"]);
    drop(first.subscribe(&mails).await.expect("subscribe"));
    let jetstream = server.nats().jetstream().await;
    let stream = jetstream.get_stream("SHOP").await.expect("the stream");
    let mut config = stream.cached_info().config.clone();
    config.subjects = vec!["unused.>".to_owned()];
    jetstream.update_stream(config).await.expect("changed");
    outbox_tests::create_stream(&jetstream, "NEW", &["shop.>"]).await;
    let second = JetStream::connect(server.nats().url())
        .await
        .expect("connect");
    drop(
        second
            .owned_by(&owner("shop", "second"))
            .subscribe(&mails)
            .await
            .expect("subscribe"),
    );
    stream
        .consumer_info("shop_mails")
        .await
        .expect("the durable is still there");
}
