//! Credentials, certificates, permissions and the server's limits.

use std::process::Command;

use futures_util::future::join_all;
use outbox::{Backoff, RabbitMq, RelayOptions, error::BrokerErrorKind};
use outbox_core::broker::{FailureKind, PublishingBroker, SourceBroker};
use outbox_tests::{
    Log, RabbitMqServer, WorkDir, chain, eventually, free_port, program, shared_rabbitmq,
};
use tracing::level_filters::LevelFilter;

use super::support::*;

const SECRET: &str = "hunter2";

#[tokio::test]
async fn wrong_credentials_give_a_clear_error_without_the_secret() {
    let (log, _guard) = Log::of_this_thread(LevelFilter::TRACE);
    let host = shared_rabbitmq().await.url().replace("amqp://", "");
    for (url, advice) in [
        (format!("amqp://guest:{SECRET}@{host}"), "its password"),
        (format!("amqp://{host}/missing"), "check the virtual host"),
        (format!("amqp://guest:1/{SECRET}@{host}"), "percent-encode"),
        (format!("guest:{SECRET}@{host}"), "amqp://user"),
    ] {
        let error = RabbitMq::connect(url).await.unwrap_err();
        assert_eq!(error.kind(), BrokerErrorKind::Configuration, "{error}");
        let shown = format!("{} {error:?}", chain(&error));
        assert!(shown.contains(advice) && !shown.contains(SECRET), "{shown}");
    }
    let down = format!("amqp://guest:{SECRET}@127.0.0.1:{}", free_port());
    let down = RabbitMq::connect(down).await.unwrap();
    let shown = format!("{down:?} {:?} {:?}", down.publisher().await, log.lines());
    assert!(
        shown.contains("trying again") && !shown.contains(SECRET),
        "{shown}"
    );
}

/// One test, because the start of a server is expensive.
#[tokio::test]
async fn a_strict_server_with_tls_refuses_only_what_it_must() {
    let (log, _guard) = Log::of_this_thread(LevelFilter::DEBUG);
    let folder = WorkDir::new("certificates");
    let [ca, certificate, key] = certificates(&folder);
    let port = free_port();
    let settings = format!(
        "default_user = shop\ndefault_pass = {SECRET}\nmax_message_size = 10000\nlisteners.ssl.1 = 127.0.0.1:{port}\n\
         ssl_options.cacertfile = {ca}\nssl_options.certfile = {certificate}\nssl_options.keyfile = {key}\n\
         ssl_options.verify = verify_peer\nssl_options.fail_if_no_peer_cert = true"
    );
    let server = Box::pin(RabbitMqServer::start_with(&settings)).await;
    // The permissions that the guide names, and one subject that is not allowed.
    let guide = include_str!("../../../docs/brokers/rabbitmq.md");
    let printed = guide
        .lines()
        .find_map(|line| line.strip_prefix("rabbitmqctl "));
    for command in [
        printed.unwrap(),
        "set_topic_permissions shop events ^shop .*",
    ] {
        let words = command.split(' ').map(|word| word.trim_matches('\''));
        server.control(&words.collect::<Vec<_>>()).await;
    }

    let url = format!("amqps://shop:{SECRET}@localhost:{port}");
    let trusting = RabbitMq::builder().root_certificates(&ca);
    let complete = trusting.clone().client_certificate(&certificate, &key);
    for (builder, url, reason) in [
        (RabbitMq::builder(), url.clone(), "UnknownIssuer"),
        (trusting, url.clone(), "check the certificates"),
        (complete.clone(), server.url(), "use `amqps://`"),
        (
            complete.clone().exchange("other"),
            url.clone(),
            "permissions",
        ),
    ] {
        // A handshake that takes over 5 s counts as an outage, and `connect` returns `Ok`.
        let refusal = async || builder.clone().connect(&url).await.err();
        let error = eventually(reason, SOON, refusal).await;
        assert!(error.to_string().contains(reason), "{error}");
    }
    let broker = complete.connect(url).await.unwrap();
    Box::pin(refused_messages_harm_no_others(&broker)).await;

    let shop = Service::new("shop", &broker).await;
    let quick =
        RelayOptions::default().backoff(Backoff::fixed(std::time::Duration::from_millis(10)));
    let running = Box::pin(shop.runtime().relay(quick).consumer(mails()).start());
    let running = running.await.unwrap();
    let mut orders: Vec<_> = (0..30).map(order).collect();
    (orders[15].note, orders[15].customer) = ("x".repeat(10_000), -1);
    shop.publish(&orders).await;
    shop.await_mails((0..30).filter(|it| *it != 15)).await;
    let dead = eventually("a dead event", SOON, async || {
        shop.dead_letters().await.pop()
    })
    .await;
    assert!(
        dead.error.contains("larger than configured max size 10000"),
        "{dead:?}"
    );
    assert_eq!(
        (dead.key.as_deref(), shop.dead_letters().await.len()),
        (Some("-1"), 1)
    );

    let processes: Vec<String> = shop.column("SELECT p::text FROM outbox_process p").await;
    let shown = format!("{processes:?} {broker:?} {:?}", log.lines());
    assert!(
        processes[0].contains(&format!("localhost:{port}")),
        "{processes:?}"
    );
    assert!(!shown.contains(SECRET), "{shown}");
    running.stop().await.unwrap();
}

/// The server closes the channel for each of them.
async fn refused_messages_harm_no_others(broker: &RabbitMq) {
    broker
        .declare(&spec("shop.other", &["shop.other"]))
        .await
        .unwrap();
    let publisher = broker.publisher().await.unwrap();
    let connection = publisher.connection();
    let mut messages: Vec<_> = (0..20).map(|it| message("shop.other", it)).collect();
    let mut expected = vec![None; 20];
    (messages[5].payload, expected[5]) = (vec![0; 10_001].into(), Some(FailureKind::Rejected));
    (messages[9].subject, expected[9]) = ("denied".into(), Some(FailureKind::Unavailable));
    (messages[12].payload, expected[12]) = (vec![0; 200_000].into(), Some(FailureKind::Rejected));
    let results = join_all(messages.into_iter().map(|it| publisher.publish(it))).await;
    let kinds: Vec<_> = results
        .iter()
        .map(|it| it.as_ref().err().map(|it| it.kind()))
        .collect();
    assert_eq!(kinds, expected, "{results:?}");
    assert_eq!(publisher.connection(), connection);
}

/// The files of an authority, and of a certificate that server and client use.
fn certificates(folder: &WorkDir) -> [String; 3] {
    for request in [
        "-subj /CN=authority -keyout ca.key -out ca.pem",
        "-subj /CN=shop -keyout shop.key -out shop.pem -CA ca.pem -CAkey ca.key \
         -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:localhost",
    ] {
        let openssl = Command::new(program("openssl", "openssl"))
            .args("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes".split(' '))
            .args(request.split(' '))
            .current_dir(folder.path())
            .output()
            .unwrap();
        assert!(openssl.status.success(), "{openssl:?}");
    }
    ["ca.pem", "shop.pem", "shop.key"].map(|name| folder.path().join(name).display().to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limit_of_connections_is_an_outage() {
    let server = Box::pin(RabbitMqServer::start()).await;
    server
        .control(&["set_vhost_limits", r#"{"max-connections": 0}"#])
        .await;
    let broker = RabbitMq::builder().connect(server.url()).await.unwrap();
    let shop = Service::new("shop", &broker).await;
    let running = Box::pin(shop.runtime().consumer(mails()).start())
        .await
        .unwrap();
    server.control(&["clear_vhost_limits"]).await;
    shop.publish(&[order(1)]).await;
    shop.await_mails([1]).await;
    running.stop().await.unwrap();
}
