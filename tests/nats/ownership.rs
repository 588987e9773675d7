//! Durables and dead letters belong to one service in one database.

use std::time::Duration;

use outbox::{JetStream, nats::Topology};
use outbox_core::broker::{Inspect, SubscribingBroker};
use outbox_tests::{NatsServer, count_messages, eventually};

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
        ["shop", "billing"].map(|service| broker.with_owner(&owner(service, "one")));
    let mails = spec("mails", &["shop.a"]);
    publish(&publisher(&broker).await, "shop.a", "a").await;
    let mut origin = None;
    for service in [&shop, &billing] {
        let mut subscription = service.subscribe(&mails).await.expect("subscribe");
        let letter = dead_letter("mails", &pull(&mut subscription, SOON).await);
        service.copy_dead_letter(&letter).await.expect("stored");
        origin = Some(letter.origin);
        assert_eq!(names(service).await, ["mails"]);
    }
    shop.delete_copy("mails", &origin.expect("a letter"))
        .await
        .expect("deleted");
    assert_eq!(
        count_messages(&server.nats().jetstream().await, "OUTBOX_DLQ_billing").await,
        1
    );

    assert!(billing.remove_consumer("mails").await.expect("removed"));
    assert!(!billing.remove_consumer("mails").await.expect("no consumer"));
    assert_eq!(
        count_messages(&server.nats().jetstream().await, "OUTBOX_DLQ_billing").await,
        1
    );
    let jetstream = server.nats().jetstream().await;
    for (stream, durable, exists) in [
        ("SHOP", "shop_mails", true),
        ("SHOP", "billing_mails", false),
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
        let old = connect(&server).await.with_owner(&first);
        let new = connect(&server).await.with_owner(&second);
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
        // Without the dead-letter stream, the durable is what refuses.
        let jetstream = server.nats().jetstream().await;
        jetstream
            .delete_stream("OUTBOX_DLQ_shop")
            .await
            .expect("deleted");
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

        let publisher = publisher(&old).await;
        publish(&publisher, "shop.a", "dead").await;
        let delivered = pull(&mut subscription, SOON).await;
        let letter = dead_letter("mails", &delivered);
        old.copy_dead_letter(&letter).await.expect("stored");
        delivered.handle.ack().await.expect("acknowledged");
        assert_refused(new.subscribe(&spec("other", &["shop.a"])).await, &both);

        assert_refused(new.copy_dead_letter(&letter).await, &both);
        assert_refused(new.delete_copy("mails", &letter.origin).await, &both);
        assert_refused(new.consumers().await, &both);

        eventually("an open pull request", SOON, async || {
            let _ = tokio::time::timeout(Duration::from_millis(20), subscription.pull(1)).await;
            old.consumers().await.expect("a list")[0].read == Some(true)
        })
        .await;
        assert_refused(new.take_over().await, &["`first`", "still reads"]);
        subscription.close().await;
        let mut taken = new.take_over().await.expect("taken over");
        taken.sort();
        assert_eq!(taken, ["OUTBOX_DLQ_shop", "shop_mails"]);
        assert!(new.take_over().await.expect("taken over").is_empty());

        publish(&publisher, "shop.a", "next").await;
        assert_refused(subscription.pending().await, &both);
        assert_refused(subscription.pull(1).await, &both);
        let mut subscription = new.subscribe(&mails).await.expect("subscribe");
        assert_eq!(text(&pull(&mut subscription, SOON).await), "next");
        assert_eq!(
            count_messages(&server.nats().jetstream().await, "OUTBOX_DLQ_shop").await,
            1
        );
    }
}

#[tokio::test]
async fn joined_names_that_collide_are_refused() {
    let server = NatsServer::start().await;
    let broker = connect(&server).await;
    let [shop, europe] =
        ["shop", "shop_eu"].map(|service| broker.with_owner(&owner(service, "one")));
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
        let verifying = verifying
            .expect("connect")
            .with_owner(&owner("shop", "one"));
        let ensuring = connect(&server).await.with_owner(&owner("shop", "one"));
        let (mails, stock) = (spec("mails", &["shop.a"]), spec("stock", &["shop.a"]));
        assert_refused(verifying.subscribe(&mails).await, &["no owner", STEP]);
        drop(ensuring.subscribe(&mails).await.expect("subscribe"));
        drop(verifying.subscribe(&mails).await.expect("it has an owner"));
        assert_eq!(
            verifying.take_over().await.expect("taken over"),
            ["shop_stock"]
        );
        drop(verifying.subscribe(&stock).await.expect("it has an owner"));
    }
}

#[tokio::test]
async fn a_move_of_subjects_leaves_a_foreign_durable_alone() {
    let server = NatsServer::start().await;
    let first = connect(&server).await.with_owner(&owner("shop", "first"));
    let mails = spec("mails", &["shop.a"]);
    drop(first.subscribe(&mails).await.expect("subscribe"));
    let jetstream = server.nats().jetstream().await;
    let stream = jetstream.get_stream("SHOP").await.expect("the stream");
    let mut config = stream.cached_info().config.clone();
    config.subjects = vec!["unused.>".to_owned()];
    jetstream.update_stream(config).await.expect("changed");
    outbox_tests::create_stream(&jetstream, "NEW", &["shop.>"]).await;
    // Its owner would refuse the second installation.
    jetstream
        .delete_stream("OUTBOX_DLQ_shop")
        .await
        .expect("deleted");
    let second = JetStream::connect(server.nats().url())
        .await
        .expect("connect");
    drop(
        second
            .with_owner(&owner("shop", "second"))
            .subscribe(&mails)
            .await
            .expect("subscribe"),
    );
    stream
        .consumer_info("shop_mails")
        .await
        .expect("the durable is still there");
}
