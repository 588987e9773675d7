//! Stored data outlives the build that stored it. Here rows, messages and the copies of dead letters are
//! spelled out: each build has to read them, and to write the same.

use std::collections::BTreeMap;

use async_nats::HeaderMap;
use outbox::PublishOptions;
use outbox_tests::{
    Database, NatsConfig, NatsServer, StoredMessage, TestDatabase, eventually, on_every_database,
    read_stream,
};
use sea_orm::{ConnectionTrait, Statement, TransactionTrait};
use uuid::Uuid;

use crate::support::shop::{Act, DEADLINE, OrderPlaced, Script, Shop, shipping};

const ID: &str = "01940000-0000-7000-8000-000000000007";
const KEY: &str = "Zoë & co";
const ROW_HEADERS: &str = "ce-source: old%20shop\nce-correlationid: c%201\nuser: Zoë\n";
const PAYLOAD: &str = r#"{"number":7,"customer":"Zoë & co"}"#;
const TIME: &str = "2026-01-02T03:04:05.678901Z";

/// A message of the row.
const MESSAGE: [(&str, &str); 10] = [
    (
        "Nats-Msg-Id",
        "old%20shop/shop.orders.placed/85f79d4664a95a3e/01940000-0000-7000-8000-000000000007",
    ),
    ("ce-specversion", "1.0"),
    ("ce-id", ID),
    ("ce-source", "old%20shop"),
    ("ce-type", "shop.orders.placed"),
    ("ce-time", TIME),
    ("ce-datacontenttype", "application/json"),
    ("ce-partitionkey", "Zo%C3%AB%20&%20co"),
    ("ce-correlationid", "c%201"),
    ("user", "Zoë"),
];

/// The headers that the copy of a dead letter adds to the message, without the times.
const HISTORY: [(&str, &str); 10] = [
    ("outbox-consumer", "shipping"),
    ("outbox-stream", "SHOP"),
    ("outbox-sequence", "1"),
    ("outbox-subject", "shop.orders.placed"),
    ("outbox-message-id", ID),
    ("outbox-reason", "rejected"),
    (
        "outbox-error",
        "the handler rejected the message: the carrier never goes there",
    ),
    ("outbox-attempts", "1"),
    ("outbox-deliveries", "1"),
    ("outbox-replays", "0"),
];

fn headers<'a>(headers: impl IntoIterator<Item = &'a (&'a str, &'a str)>) -> HeaderMap {
    let mut map = HeaderMap::new();
    for (name, value) in headers {
        map.append(*name, *value);
    }
    map
}

/// The headers of a message.
fn found(message: &StoredMessage) -> BTreeMap<String, String> {
    let found = message.headers.iter().map(|(name, values)| {
        let values: Vec<_> = values.iter().map(async_nats::HeaderValue::as_str).collect();
        (name.to_string(), values.join(" | "))
    });
    found.collect()
}

fn expected<'a>(
    headers: impl IntoIterator<Item = &'a (&'a str, &'a str)>,
) -> BTreeMap<String, String> {
    let headers = headers.into_iter();
    headers
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect()
}

/// A message id, text as bytes and a time, as the database's columns hold them.
fn literals(kind: Database) -> (String, String, String) {
    let hex = |bytes: &[u8]| {
        bytes
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect::<String>()
    };
    let (id, payload) = (ID.replace('-', ""), hex(PAYLOAD.as_bytes()));
    match kind {
        Database::Postgres => (
            format!("'{ID}'"),
            format!("'\\x{payload}'"),
            format!("'{TIME}'"),
        ),
        Database::MariaDb | Database::MySql => (
            format!("X'{id}'"),
            format!("X'{payload}'"),
            "'2026-01-02 03:04:05.678901'".to_owned(),
        ),
        Database::Sqlite => (
            format!("X'{id}'"),
            format!("X'{payload}'"),
            "1767323045678901".to_owned(),
        ),
    }
}

on_every_database! {
    async fn a_row_is_published_as_it_always_was(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let (id, payload, time) = literals(shop.db.kind);
        let insert = format!(
            "INSERT INTO outbox_event (message_id, event_type, event_version, subject, ordering_key, headers, payload, occurred_at) \
             VALUES ({id}, 'shop.orders.placed', 1, 'shop.orders.placed', '{KEY}', '{ROW_HEADERS}', {payload}, {time})",
        );
        shop.db.connection.execute_unprepared(&insert).await.unwrap();
        let relay = shop.relay();
        shop.await_published([7]).await;
        let stream = shop.stream().await;
        assert_eq!(found(&stream[0]), expected(&MESSAGE));
        assert_eq!(stream[0].payload, PAYLOAD);
        relay.stop().await;
    }

    async fn a_row_with_a_tenant_is_no_copy_of_that_of_another_tenant(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let (id, payload, time) = literals(shop.db.kind);
        for tenant in ["Zoë", "Ann"] {
            let insert = format!(
                "INSERT INTO outbox_event (message_id, event_type, event_version, subject, ordering_key, headers, payload, occurred_at) \
                 VALUES ({id}, 'shop.orders.placed', 1, 'shop.orders.placed', '{KEY}', '{ROW_HEADERS}tenant: {tenant}\n', {payload}, {time})",
            );
            shop.db.connection.execute_unprepared(&insert).await.unwrap();
        }
        let relay = shop.relay();
        shop.await_empty("outbox_event").await;
        let stream = shop.stream().await;
        assert_eq!(stream.len(), 2);
        let mut first = found(&stream[0]);
        first.remove("Nats-Msg-Id");
        assert_eq!(first, expected(MESSAGE[1..].iter().chain(&[("tenant", "Zoë")])));
        relay.stop().await;
    }

    async fn a_row_is_written_as_it_always_was(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let bus = outbox::Bus::builder("shop", outbox_seaorm::SeaOrm::new(shop.db.connection.clone())).source("old shop").build();
        let options = PublishOptions::new().id(Uuid::parse_str(ID).unwrap()).correlation_id("c 1").header("user", "Zoë");
        let tx = shop.db.connection.begin().await.unwrap();
        let order = OrderPlaced { number: 7, customer: Some(KEY.to_owned()) };
        bus.publish_with(&tx, &order, options).await.unwrap();
        tx.commit().await.unwrap();
        let (id, payload, _) = literals(shop.db.kind);
        let headers = match shop.db.kind {
            // Its collation takes some texts for the same.
            Database::MariaDb | Database::MySql => format!("BINARY headers = BINARY '{ROW_HEADERS}'"),
            _ => format!("headers = '{ROW_HEADERS}'"),
        };
        let same = format!(
            "outbox_event WHERE message_id = {id} AND event_type = 'shop.orders.placed' AND event_version = 1 \
             AND subject = 'shop.orders.placed' AND ordering_key = '{KEY}' AND payload = {payload} AND {headers}"
        );
        let row = Statement::from_string(shop.db.connection.get_database_backend(), "SELECT headers FROM outbox_event");
        let row = shop.db.connection.query_one_raw(row).await.unwrap().unwrap();
        assert_eq!(shop.count(&same).await, 1, "{:?}", row.try_get::<String>("", "headers"));
    }
}

const MAX_PAYLOAD: usize = 8 * 1024;

/// The DLQ after a consumer has rejected a message.
async fn rejected<const N: usize>(payload: &str) -> [StoredMessage; N] {
    let nats = NatsServer::start_with(NatsConfig::default().max_payload(MAX_PAYLOAD)).await;
    let shop = Shop::open_with(Database::Sqlite.fresh().await, nats).await;
    let jetstream = shop.nats.nats().jetstream().await;
    let consumer = shop.consumer(&Script::new(|_, _| Act::Reject), shipping());
    eventually("the stream", DEADLINE, async || {
        jetstream.get_stream("SHOP").await.map(drop)
    })
    .await;
    let stored = jetstream.publish_with_headers(
        "shop.orders.placed",
        headers(&MESSAGE),
        payload.to_owned().into(),
    );
    stored.await.unwrap().await.unwrap();
    shop.await_dead_letters(1).await;
    let copies = eventually("the copy", DEADLINE, async || {
        read_stream(&jetstream, "OUTBOX_DLQ_shop")
            .await
            .try_into()
            .ok()
    })
    .await;
    consumer.stop().await;
    copies
}

fn without_times(letter: &StoredMessage) -> BTreeMap<String, String> {
    let mut headers = found(letter);
    for time in [
        "outbox-stored-at",
        "outbox-first-failed-at",
        "outbox-dead-at",
    ] {
        assert!(
            headers.remove(time).is_some_and(|time| time.ends_with('Z')),
            "{time}"
        );
    }
    headers
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_is_written_as_it_always_was() {
    let [letter] = rejected(PAYLOAD).await;
    assert!(
        letter
            .subject
            .starts_with("outbox.dlq.shop.letter.shipping.SHOP.1.")
    );
    assert_eq!(letter.payload, PAYLOAD);
    assert_eq!(
        without_times(&letter),
        expected(MESSAGE[1..].iter().chain(&HISTORY))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_dead_letter_is_written_as_it_always_was() {
    // The message fits, and the letter does not.
    let taken: usize = MESSAGE
        .iter()
        .map(|(name, value)| name.len() + value.len() + 4)
        .sum();
    let payload = format!("{PAYLOAD:<width$}", width = MAX_PAYLOAD - taken - 50);
    let [body, letter] = rejected(&payload).await;
    assert_eq!(body.subject, format!("{}.body", letter.subject));
    assert_eq!(found(&body), expected(&MESSAGE[1..]));
    assert_eq!(body.payload, payload);
    assert_eq!(letter.payload, "");
    assert_eq!(
        without_times(&letter),
        expected(HISTORY.iter().chain(&[("outbox-body", "1")]))
    );
}

/// By default, `serde_json` reads some numbers with another last digit than it has written.
#[test]
fn a_float_keeps_its_last_digit() {
    #[derive(serde::Serialize, serde::Deserialize, outbox::IntegrationEvent)]
    #[event(subject = "shop.parcels.weighed")]
    struct Weighed {
        kilograms: f64,
    }

    for square in 1..1000 {
        let kilograms = f64::from(square).sqrt();
        let payload = serde_json::to_vec(&Weighed { kilograms }).unwrap();
        let read: Weighed = outbox_core::wire::decode_payload(1, &payload).unwrap();
        assert_eq!(read.kilograms.to_bits(), kilograms.to_bits(), "{kilograms}");
    }
}
