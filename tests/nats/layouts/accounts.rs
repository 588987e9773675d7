//! An account has limits, and the streams of other teams.

use async_nats::jetstream::{consumer::pull::Config, stream};
use outbox::{StreamSpec, handlers};
use outbox_core::broker::Inspect;
use outbox_tests::{NatsConfig, NatsServer, eventually, nats_cluster};
use serde_json::json;

use super::{Site, await_problem};
use crate::{
    nats::shop,
    support::shop::{DEADLINE, Script, ship, shipping},
};

#[tokio::test(flavor = "multi_thread")]
async fn a_limit_of_subscriptions_is_named() {
    let server = NatsServer::start_with(NatsConfig::default().extra("max_subscriptions: 2")).await;
    let broker = shop().connect(server.nats().url()).await.unwrap();
    let site = Site::open().await;
    let runtime = site
        .bus
        .runtime()
        .broker(broker)
        .state(Script::always_ship());
    let runtime = runtime
        .consumer(shipping())
        .consumer(handlers![ship].named("second"));
    let health = runtime.health();
    let running = crate::support::shop::Running::start(runtime);
    await_problem(&health, "maximum subscriptions exceeded").await;
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_work_while_the_server_of_another_team_is_down() {
    let servers = nats_cluster().await;
    let jetstream = servers[0].nats().jetstream().await;
    let placed = stream::Config {
        name: "BILLING".to_owned(),
        subjects: vec!["billing.>".to_owned()],
        placement: Some(stream::Placement {
            tags: vec!["place:2".to_owned()],
            ..Default::default()
        }),
        ..Default::default()
    };
    eventually("their stream", DEADLINE, async || {
        jetstream.create_stream(placed.clone()).await
    })
    .await;
    let stream = StreamSpec::new("SHOP", ["shop.>"]).replicas(3);
    let broker = outbox::JetStream::builder()
        .stream(stream)
        .connect(servers[0].nats().url())
        .await
        .unwrap();
    let site = Site::open().await;
    let running = site
        .start(broker.clone(), Script::always_ship(), shipping())
        .await
        .unwrap();
    site.order(0..1).await;
    site.await_effects(0..1).await;
    running.stop().await.unwrap();
    let relay = site.bus.runtime().broker(broker).start().await.unwrap();
    site.order(1..11).await;

    let ours = jetstream.get_stream("SHOP").await.unwrap();
    // The cluster chooses the server of a consumer.
    for number in 0.. {
        let config = Config {
            durable_name: Some(format!("theirs{number}")),
            num_replicas: 1,
            ..Default::default()
        };
        let consumer = ours.create_consumer(config).await.unwrap();
        if consumer
            .cached_info()
            .cluster
            .as_ref()
            .unwrap()
            .leader
            .as_deref()
            == Some("n2")
        {
            break;
        }
    }
    let cli = site.cli().with("NATS_URL", servers[0].nats().url());
    let await_waiting = async || {
        eventually("ten waiting messages", DEADLINE * 2, async || {
            let printed = cli.run("messages waiting --json").await;
            let is_complete = printed.code == 0
                && printed
                    .objects()
                    .iter()
                    .filter(|it| it["key"].is_string() || it["subject"].is_string())
                    .count()
                    == 10;
            is_complete.then(|| printed.text()).ok_or(printed.text())
        })
        .await
    };
    await_waiting().await;
    relay.stop().await.unwrap();
    servers[2].kill();

    assert!(await_waiting().await.contains("`BILLING`"));
    assert_eq!(cli.json("consumers", 0).await[0]["progress"]["pending"], 10);
    cli.says("trace --key nobody", 1, "`BILLING`").await;
    cli.says("cancel --all --yes", 0, "10 messages cancelled")
        .await;
}

#[tokio::test]
async fn a_stream_that_confirms_before_it_writes_gets_a_warning() {
    let server = NatsServer::start().await;
    let stream = StreamSpec::new("SHOP", ["shop.>"]).setting("persist_mode", json!("async"));
    let broker = outbox::JetStream::builder()
        .stream(stream)
        .connect(server.nats().url())
        .await
        .unwrap();
    let warnings = broker.server().await.unwrap().warnings;
    assert!(warnings.concat().contains("persist_mode"), "{warnings:?}");
}
