//! TLS and WebSockets.

use outbox::{JetStream, StreamSpec, contracts::Contract};
use outbox_core::broker::SubscribingBroker;
use outbox_tests::{
    Certificates, NatsConfig, NatsLayout, NatsServer, NatsSystem, WorkDir, eventually, free_port,
};

use super::Site;
use crate::{
    nats::{RECOVERY, publish_at_last, publisher, pull, shop, spec},
    support::shop::{Script, shipping},
};

/// The cluster announces its other servers by IP addresses, which the certificate lacks.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_with_tls_moves_to_a_server_that_it_was_not_given() {
    let system = NatsSystem::start(NatsLayout::TlsCluster).await;
    let builder = system
        .builder()
        .stream(StreamSpec::new("SHOP", ["shop.>"]).replicas(3));
    let broker = builder.connect(system.url()).await.unwrap();
    let spec = spec("shipping", &["shop.a"]);
    let mut subscription = eventually("a subscription", RECOVERY, async || {
        broker.subscribe(&spec).await
    })
    .await;
    let earlier = publisher(&broker).await;
    system.servers[0].kill();
    // A relay that takes over after the failure opens a new connection.
    for publisher in [earlier, publisher(&broker).await] {
        publish_at_last(&publisher, "shop.a", "a").await;
        pull(&mut subscription, RECOVERY).await;
    }
}

/// The server also accepts the password without TLS.
#[tokio::test(flavor = "multi_thread")]
async fn the_command_uses_tls_if_the_service_does() {
    let certificates = Certificates::new("IP:127.0.0.1,DNS:localhost");
    let config = NatsConfig::default()
        .user("app", "app")
        .extra("allow_non_tls: true");
    let server = NatsServer::start_with(config.extra(&certificates.nats_block(""))).await;
    let url = server.nats().url();
    let builder = shop()
        .root_certificates(&certificates.ca)
        .user_and_password("app", "app");
    let site = Site::open().await;
    let cli = site
        .cli()
        .with("NATS_USER", "app")
        .with("NATS_PASSWORD", "app");

    // Before the first start, only the contract knows.
    let folder = WorkDir::new("tls");
    let file = folder.path().join("shop.json");
    let contract = Contract::of(&site.bus.runtime(), "1.0.0").nats(&builder);
    std::fs::write(&file, contract.document().to_string()).unwrap();
    cli.clone()
        .with("NATS_URL", url)
        .says(&format!("provision '{}'", file.display()), 1, "certificate")
        .await;

    let broker = builder
        .connect(url.replace("nats://", "tls://"))
        .await
        .unwrap();
    let running = site
        .start(broker, Script::always_ship(), shipping())
        .await
        .unwrap();
    for cli in [cli.clone(), cli.with("NATS_URL", url)] {
        cli.says("consumers", 1, "certificate").await;
        cli.with("NATS_CA", &certificates.ca)
            .says("consumers", 0, "shipping")
            .await;
    }
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_and_its_command_connect_by_websocket() {
    let address = format!("127.0.0.1:{}", free_port());
    let config = NatsConfig::default().extra(&format!(
        "websocket {{ listen: {address:?}, no_tls: true }}"
    ));
    let server = NatsServer::start_with(config).await;
    let broker: JetStream = shop().connect(format!("ws://{address}")).await.unwrap();
    let site = Site::open().await;
    let running = site
        .start(broker, Script::always_ship(), shipping())
        .await
        .unwrap();
    site.order(0..3).await;
    site.await_effects(0..3).await;
    server.stop().await;
    server.restart().await;
    site.order(3..6).await;
    site.await_effects(0..6).await;
    site.cli().says("consumers", 0, "shipping").await;
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_waits_for_tls_is_named_and_reached() {
    let certificates = Certificates::new("IP:127.0.0.1,DNS:localhost");
    let config = NatsConfig::default().extra(&certificates.nats_block("handshake_first: true"));
    let server = NatsServer::start_with(config).await;
    let url = server.nats().url();
    let builder = || shop().root_certificates(&certificates.ca);
    let waiting = builder().connect(url).await.unwrap();
    let error = waiting.connection_error().unwrap().to_string();
    assert!(error.contains("tls_first"), "{error}");

    let broker = builder()
        .connect_options(async_nats::ConnectOptions::tls_first)
        .connect(url)
        .await
        .unwrap();
    let site = Site::open().await;
    let running = site
        .start(broker, Script::always_ship(), shipping())
        .await
        .unwrap();
    site.order(0..3).await;
    site.await_effects(0..3).await;
    let cli = site
        .cli()
        .with("NATS_CA", &certificates.ca)
        .with("NATS_TLS_FIRST", "1");
    cli.says("consumers", 0, "shipping").await;
    running.stop().await.unwrap();
}
