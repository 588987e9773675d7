//! Settings that are refused at the start, and secrets.

use outbox::{Kafka, StartAt, error::BrokerErrorKind, kafka::KafkaBuilder};
use outbox_core::broker::{PublishingBroker, SourceBroker, SourceSpec};
use outbox_tests::free_port;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

const SECRET: &str = "hunter2";

fn nowhere() -> String {
    format!("127.0.0.1:{}", free_port())
}

async fn assert_refused(builder: KafkaBuilder, servers: &str, reason: &str) {
    assert!(!format!("{builder:?}").contains(SECRET));
    let error = builder.connect(servers).await.expect_err(reason);
    assert_eq!(error.kind(), BrokerErrorKind::Configuration);
    assert!(error.to_string().contains(reason), "{error}");
    assert!(!format!("{error:?}").contains(SECRET), "{error:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_settings_are_refused_without_their_values() {
    let servers = nowhere();
    for (name, value) in [
        ("acks", "1"),
        ("topic.request.required.acks", "0"),
        ("enable.idempotence", "false"),
        ("enable.auto.commit", "true"),
        ("auto.offset.reset", "latest"),
        ("group.id", "mine"),
        ("isolation.level", "read_uncommitted"),
        ("delivery.timeout.ms", "0"),
        ("sasl.pasword", SECRET),
        ("security.protocol", SECRET),
    ] {
        assert_refused(Kafka::builder().set(name, value), &servers, name).await;
    }
    let url = format!("shop:{SECRET}@{servers}");
    assert_refused(Kafka::builder(), &url, "host:port").await;

    let shop = Kafka::builder().topic("shop", ["shop.>"]);
    assert_refused(shop.topic("all", ["*.orders"]), &servers, "overlap").await;
    assert_refused(Kafka::builder().topic("a b", ["a"]), &servers, "a b").await;
    assert_refused(Kafka::builder().topic("a", ["a.>.b"]), &servers, "a.>.b").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_needs_topics_for_its_wildcards_and_one_topic_for_order() {
    let builder = Kafka::builder().topic("shop", ["shop.>"]);
    let kafka = builder.connect(nowhere()).await.unwrap();
    for (subjects, ordered, is_allowed) in [
        (["shop.*.placed", "shop.paid"], true, true),
        (["shop.paid", "bank.paid"], false, true),
        (["shop.paid", "bank.paid"], true, false),
        (["shop.paid", "*.placed"], false, false),
    ] {
        let mut spec = SourceSpec::default();
        spec.name = "shop.mails".to_owned();
        spec.subjects = subjects.map(str::to_owned).into();
        spec.start = StartAt::Beginning;
        spec.ordered = ordered;
        let declared = kafka.validate(&spec);
        assert_eq!(declared.is_ok(), is_allowed, "{spec:?}");
        if let Err(error) = declared {
            assert_eq!(error.kind(), BrokerErrorKind::Configuration);
            assert!(error.to_string().contains(".topic("), "{error}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn brokers_with_other_topics_are_different_brokers() {
    let servers = nowhere();
    let describe = async |filters: [&str; 2]| {
        let builder = Kafka::builder().set("sasl.password", SECRET);
        let builder = builder.set("acks", "all").topic("shop", filters);
        let kafka = builder.connect(&servers).await.unwrap();
        assert!(!format!("{kafka:?} {:?}", kafka.describe()).contains(SECRET));
        kafka.describe()
    };
    let first = describe(["a.>", "b.>"]).await;
    assert!(first.is_same(&describe(["b.>", "a.>"]).await));
    assert!(!first.is_same(&describe(["a.>", "c.>"]).await));
}

/// Answers as a broker that refuses each password and repeats it, or that stops at the password. librdkafka's mock has no SASL.
async fn refuse_login(mut client: TcpStream, stops: bool) -> std::io::Result<()> {
    loop {
        let mut request = vec![0; client.read_u32().await? as usize];
        client.read_exact(&mut request).await?;
        let reason = format!("Invalid username or password {SECRET}");
        let body = match request[1] {
            // ApiVersions 3: SaslHandshake 0 to 1, and SaslAuthenticate 0.
            18 => b"\0\0\x03\0\x11\0\0\0\x01\0\0\x24\0\0\0\0\0\0\0\0\0\0".to_vec(),
            // SaslHandshake: the mechanisms.
            17 => b"\0\0\0\0\0\x01\0\x05PLAIN".to_vec(),
            _ if stops => return Ok(()),
            // SaslAuthenticate: SASL_AUTHENTICATION_FAILED.
            _ => [&[0, 58, 0, reason.len() as u8], reason.as_bytes(), &[0; 4]].concat(),
        };
        let (length, correlation) = (body.len() as u32 + 4, &request[4..8]);
        let response = [&length.to_be_bytes(), correlation, &body].concat();
        client.write_all(&response).await?;
    }
}

async fn broker_with_login(stops: bool) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let servers = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(refuse_login(client, stops));
        }
    });
    servers
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_credentials_are_an_error_without_the_secret() {
    let builder = Kafka::builder()
        .set("security.protocol", "sasl_plaintext")
        .set("sasl.mechanism", "PLAIN")
        .set("sasl.username", "shop")
        .set("sasl.password", SECRET);
    let refusing = broker_with_login(false).await;
    assert_refused(builder.clone(), &refusing, "Invalid username or password").await;
    let stopping = broker_with_login(true).await;
    builder.connect(stopping).await.expect("only an outage");
}
