//! Connecting: what is wrong is said at once, and by its name.

use std::{error::Error, time::Instant};

use outbox::{JetStream, StreamSpec, nats::JetStreamBuilder};
use outbox_core::broker::{BrokerError, BrokerErrorKind, Inspect, PublishingBroker};
use outbox_tests::{Log, NatsConfig, NatsServer, WorkDir, chain, eventually, free_port};
use serde_json::json;
use tracing_subscriber::filter::LevelFilter;

use super::{RECOVERY, SOON, message, shop};

async fn refused(url: &str) -> BrokerError {
    let start = Instant::now();
    let error = JetStream::connect(url).await.expect_err("refused");
    assert!(start.elapsed() < SOON, "{:?}: {error}", start.elapsed());
    error
}

/// It may be unavailable for the moment, so connecting goes on. The reason is there at once.
#[tokio::test]
async fn a_wrong_address_is_said_at_once() {
    let closed = format!("nats://127.0.0.1:{}", free_port());
    for (url, why) in [
        (closed.as_str(), "refused"),
        ("nats://no-such-host.invalid:4222", "no-such-host.invalid"),
    ] {
        let broker = JetStream::connect(url).await.expect("connecting goes on");
        let error = broker.connection_error().expect("the reason");
        assert!(chain(&error).contains(why), "{error}");
    }
    let error = refused("").await;
    assert_eq!(error.kind(), BrokerErrorKind::Configuration);
}

#[tokio::test]
async fn a_wrong_password_is_said_and_never_shown() {
    let server = NatsServer::start_with(NatsConfig::default().user("app", "s3cr3t/#@:%")).await;
    let right = server
        .nats()
        .url()
        .replace("nats://", "nats://app:s3cr3t%2F%23%40%3A%25@");
    let wrong = server
        .nats()
        .url()
        .replace("nats://", "nats://app:hunter2@");

    let error = refused(&wrong).await;
    assert_eq!(error.kind(), BrokerErrorKind::Configuration);
    assert!(chain(&error).contains("authorization violation"), "{error}");
    assert!(!format!("{error} {error:?}").contains("hunter2"));

    let broker = JetStream::connect(right).await.expect("connect");
    assert!(!format!("{broker:?}").contains("s3cr3t"));
    JetStream::builder()
        .user_and_password("app", "s3cr3t/#@:%")
        .connect(server.nats().url())
        .await
        .expect("connect");
}

/// This holds for every error and at every log level.
#[tokio::test]
async fn no_secret_is_logged_even_at_the_finest_level() {
    let users = r#"authorization { users: [ { user: "app", password: "hunter2-right" } ] }"#;
    let server = NatsServer::start_with(NatsConfig::default().extra(users)).await;
    let url = server.nats().url();
    let (log, _guard) = Log::of_this_thread(LevelFilter::TRACE);
    let refused = [
        shop().user_and_password("app", "hunter2-wrong"),
        shop().token("hunter2-token"),
        shop().nkey("hunter2-seed"),
        shop().credentials("hunter2-credentials"),
    ];
    for builder in refused {
        assert_silent(&format!("{builder:?}"));
        let error = builder.connect(url).await.expect_err("refused");
        assert_silent(&format!("{error} {error:?}"));
    }
    let in_address = url.replace("nats://", "nats://app:hunter2-right@");
    for (builder, address) in [
        (shop().user_and_password("app", "hunter2-right"), url),
        (shop(), in_address.as_str()),
    ] {
        let broker = builder.connect(address).await.expect("connect");
        assert_silent(&format!("{broker:?}"));
        let publisher = broker.publisher().await.expect("a publisher");
        server.restart().await;
        eventually("it is connected again", RECOVERY, async || {
            publisher.connection().is_some()
        })
        .await;
        publisher
            .publish(message("shop.orders", "hello"))
            .await
            .expect("publish");
    }
    let lines = log.lines();
    assert!(lines.len() > 100, "this was logged at its finest");
    for line in lines {
        assert_silent(&line);
    }
}

fn assert_silent(text: &str) {
    assert!(!text.contains("hunter2"), "{text}");
}

#[tokio::test]
async fn tls_that_the_server_does_not_speak_is_said() {
    let server = NatsServer::start().await;
    let builder = JetStream::builder().require_tls();
    let start = Instant::now();
    let error = builder.connect(server.nats().url()).await.unwrap_err();
    assert!(start.elapsed() < SOON);
    assert!(chain(&error).to_lowercase().contains("tls"), "{error}");
}

#[tokio::test]
async fn one_good_server_of_two_is_enough() {
    let server = NatsServer::start().await;
    let closed = format!("nats://127.0.0.1:{}", free_port());
    for urls in [
        format!("{closed},{}", server.nats().url()),
        format!("{}, {closed}", server.nats().url()),
    ] {
        let broker = JetStream::connect(urls).await.expect("connect");
        assert!(broker.is_connected());
    }
}

#[tokio::test]
async fn a_server_without_jetstream_is_said() {
    let server = NatsServer::start_with(NatsConfig::default().without_jetstream()).await;
    let error = refused(server.nats().url()).await;
    assert_eq!(error.kind(), BrokerErrorKind::Configuration);
    assert!(
        chain(&error).contains("JetStream is not available"),
        "{error}"
    );
}

#[tokio::test]
async fn an_account_without_jetstream_is_said() {
    let accounts = r#"accounts { A: { users: [ { user: "a", password: "a" } ] }, B: { jetstream: enabled, users: [ { user: "b", password: "b" } ] } }"#;
    let server = NatsServer::start_with(NatsConfig::default().extra(accounts)).await;
    let url = |user: &str| {
        server
            .nats()
            .url()
            .replace("nats://", &format!("nats://{user}:{user}@"))
    };
    let error = refused(&url("a")).await;
    assert_eq!(error.kind(), BrokerErrorKind::Configuration);
    assert!(chain(&error).contains("JetStream"), "{error}");
    JetStream::connect(url("b")).await.expect("connect");
}

#[tokio::test]
async fn a_server_that_is_unavailable_is_waited_for() {
    let server = NatsServer::start().await;
    server.kill();
    let broker = shop()
        .connect(server.nats().url())
        .await
        .expect("connecting goes on");
    assert!(!broker.is_connected());
    let error = broker.connection_error().expect("the reason");
    assert!(chain(&error).contains("refused"), "{error}");
    let publisher = broker.publisher().await.expect("a publisher");
    server.restart().await;
    // The stream is made when it is first missed.
    eventually("a confirmation", SOON, async || {
        publisher.publish(message("shop.a", "a")).await
    })
    .await;
}

/// The server's user gets another password, and ours is renewed a little later.
#[tokio::test]
async fn renewed_credentials_are_used_for_the_next_connection() {
    let dir = WorkDir::new("users");
    let file = dir.path().join("users.conf");
    let users = |password: &str| {
        let text = format!("authorization {{ users: [ {{ user: app, password: {password} }} ] }}");
        std::fs::write(&file, text).expect("write the users");
    };
    users("one");
    // Included files are looked for below that of the configuration.
    let include = format!(
        "include {:?}",
        format!("{}{}", "../".repeat(20), file.display())
    );
    let server = NatsServer::start_with(NatsConfig::default().extra(&include)).await;
    let password = dir.path().join("password");
    std::fs::write(&password, "one\n").expect("write the password");
    let broker = shop()
        .user_and_password_file("app", &password)
        .connect(server.nats().url())
        .await
        .expect("connect");
    let publisher = broker.publisher().await.expect("a publisher");
    publisher
        .publish(message("shop.a", "a"))
        .await
        .expect("published");

    users("two");
    server.kill();
    server.restart().await;
    eventually("a visible refusal", SOON, async || {
        broker
            .connection_error()
            .filter(|error| chain(&error).contains("authorization violation"))
    })
    .await;
    let error = broker.publisher().await.expect_err("refused");
    assert_eq!(error.kind(), BrokerErrorKind::Configuration);
    std::fs::write(&password, "two\n").expect("write the password");
    eventually("a connection", SOON, async || broker.is_connected()).await;
    eventually("a confirmation", SOON, async || {
        publisher.publish(message("shop.a", "b")).await
    })
    .await;
}

/// The text says what happened, and the source says why. Nothing is said twice.
#[tokio::test]
async fn errors_have_their_causes_as_sources() {
    let account = r#"{ publish: { allow: ">", deny: "$JS.API.STREAM.NAMES" }, subscribe: ">" }"#;
    let config = NatsConfig::default().user_with_permissions("app", "app", account);
    let server = NatsServer::start_with(config).await;
    let url = server.nats().url();
    let app = url.replace("nats://", "nats://app:app@");
    let connect = async |builder: JetStreamBuilder, url: &str| match builder.connect(url).await {
        Ok(broker) => broker.connection_error().expect("the reason"),
        Err(error) => error,
    };
    let broker = shop().connect(&app).await.expect("connect");
    let invalid = StreamSpec::new("MALL", ["mall.>"]).setting("storage", json!("paper"));
    for (error, cause) in [
        (
            connect(shop(), &format!("nats://127.0.0.1:{}", free_port())).await,
            "refused",
        ),
        (connect(shop(), url).await, "authorization violation"),
        (connect(shop(), "nats://a b").await, "domain character"),
        (
            connect(shop().credentials_file("/nowhere"), url).await,
            "No such file",
        ),
        (
            connect(shop().stream(invalid), &app).await,
            "JetStream error",
        ),
        (
            broker.consumers().await.expect_err("refused"),
            "Permissions Violation",
        ),
    ] {
        let text = chain(&error);
        assert!(error.source().is_some(), "{text}");
        assert!(!error.to_string().contains(cause), "{text}");
        assert_eq!(text.matches(cause).count(), 1, "{text}");
    }
}

/// A shell's `$(cat ..)` and many stores of secrets drop the last line break.
#[tokio::test]
async fn credentials_work_as_people_save_them() {
    const SEED: &str = "SUAJRVFRR6WK4ZGSJRQYMWTF7NF3LKVTZZVJ6UX2POZTX45JYVZP5NNJKU";
    let lines = [
        "-----BEGIN NATS USER JWT-----",
        "e30.e30.e30",
        "------END NATS USER JWT------",
        "",
        "-----BEGIN USER NKEY SEED-----",
        SEED,
        "------END USER NKEY SEED------",
    ];
    let server = NatsServer::start().await;
    let dir = WorkDir::new("credentials");
    let file = dir.path().join("user.creds");
    for text in [
        lines.join("\n"),
        lines.join(" \t\r\n"),
        format!("\u{feff}  {}\n\n", lines.join("\n  ")),
    ] {
        std::fs::write(&file, &text).unwrap();
        for builder in [
            shop().credentials(&text),
            shop().credentials_file(&file),
            shop().nkey(format!("{SEED}\n")),
        ] {
            let connected = builder.connect(server.nats().url()).await;
            assert!(
                connected.as_ref().is_ok_and(JetStream::is_connected),
                "{text:?}: {connected:?}"
            );
        }
    }
}
