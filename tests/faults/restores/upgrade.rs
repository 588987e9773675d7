//! A start on the durable and the tables of version 0.1, which has recorded no position in the database.

use async_nats::{
    HeaderMap,
    jetstream::{AckKind, Context, consumer::PullConsumer},
};
use futures_util::{StreamExt, TryStreamExt};
use outbox::Bus;
use outbox_tests::{Database, NatsServer, create_stream, run_scripts};
use sea_orm::ConnectionTrait;
use serde_json::{Value, json};
use uuid::Uuid;

use super::support::{Mode, assert_shipped_once, delete_durable, in_both_modes, start};
use crate::support::shop::{Shop, connect};

const INSTALLATION: Uuid = Uuid::from_u128(1);

/// The stream's order. The effect of order 1 has committed, but its acknowledgement is missing.
const ORDERS: [i64; 10] = [2, 3, 4, 5, 1, 6, 7, 8, 9, 10];

/// The inbox has forgotten the acknowledged orders. The row of order 1 is that of `store/v1`.
const ROWS: &str = "CREATE TABLE orders (number BIGINT NOT NULL); \
    CREATE TABLE effects (number BIGINT NOT NULL); \
    INSERT INTO effects VALUES (1), (2), (3), (4), (5); \
    INSERT INTO outbox_inbox (message_id, consumer, processed_at, fingerprint) VALUES \
    ('01940000-0000-7000-8000-000000000001', 'shop.shipping', now(), '6989355e-f666-5cce-72ee-a5c735cf5e95')";

async fn publish(jetstream: &Context, number: i64) {
    let id = format!("01940000-0000-7000-8000-{number:012}");
    let mut headers = HeaderMap::new();
    for (name, value) in [
        ("ce-specversion", "1.0"),
        ("ce-id", id.as_str()),
        ("ce-source", "shop"),
        ("ce-type", "shop.orders.placed"),
        ("ce-time", "2026-12-30T12:00:00Z"),
        ("ce-datacontenttype", "application/json"),
        ("ce-partitionkey", "customer%201"),
        ("tenant", "Zoë"),
    ] {
        headers.append(name, value);
    }
    let payload = format!(r#"{{"number":{number},"customer":"customer 1"}}"#);
    let stored = jetstream.publish_with_headers("shop.orders.placed", headers, payload.into());
    stored.await.unwrap().await.unwrap();
}

/// Leaves the durable as version 0.1 does at a stop. It has acknowledged four messages, and returned two.
async fn leave_durable(jetstream: &Context, database: &str) {
    let request = json!({
        "stream_name": "SHOP",
        "config": {
            "name": "shop_shipping",
            "durable_name": "shop_shipping",
            "deliver_policy": "all",
            "ack_policy": "explicit",
            "ack_wait": 30_000_000_000_u64,
            "max_deliver": -1,
            "max_ack_pending": -1,
            "replay_policy": "instant",
            "filter_subjects": ["shop.orders.placed"],
            "metadata": {
                "outbox": "1",
                "outbox.subjects": "shop.orders.placed",
                "outbox.installation": Uuid::new_v5(&INSTALLATION, database.as_bytes()),
                "outbox.database": database,
                "outbox.service": "shop",
                "outbox.consumer": "shipping",
            },
        },
    });
    let created = jetstream.request("CONSUMER.CREATE.SHOP.shop_shipping", &request);
    let created: Value = created.await.unwrap();
    assert!(created.get("error").is_none(), "{created}");
    let durable = jetstream.get_consumer_from_stream("shop_shipping", "SHOP");
    let durable: PullConsumer = durable.await.unwrap();
    let delivered = durable.fetch().max_messages(6).messages().await.unwrap();
    let delivered: Vec<_> = delivered.take(6).try_collect().await.unwrap();
    assert_eq!(delivered.len(), 6);
    for message in &delivered[4..] {
        message.ack_with(AckKind::Nak(None)).await.unwrap();
    }
    for message in &delivered[..4] {
        message.double_ack().await.unwrap();
    }
}

async fn a_start_after_version_0_1_repeats_and_skips_nothing(mode: Mode) {
    let db = Database::Postgres.fresh().await;
    run_scripts(&db, &["v1", "v2"]).await;
    let rows = format!("UPDATE outbox_installation SET id = '{INSTALLATION}'; {ROWS}");
    db.connection.execute_unprepared(&rows).await.unwrap();
    let nats = NatsServer::start().await;
    let jetstream = nats.nats().jetstream().await;
    create_stream(&jetstream, "SHOP", &["shop.>"]).await;
    for number in ORDERS {
        publish(&jetstream, number).await;
    }
    let (_, database) = db.url.rsplit_once('/').unwrap();
    leave_durable(&jetstream, &format!("{database}.public")).await;

    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    let broker = connect(&nats).await;
    let shop = Shop {
        db,
        nats,
        bus,
        broker,
    };
    let consumer = start(&shop, mode).await;
    assert_shipped_once(&shop, 10).await;
    consumer.stop().await.unwrap();

    // The database has the position now.
    delete_durable(&shop).await;
    publish(&jetstream, 11).await;
    let consumer = start(&shop, mode).await;
    assert_shipped_once(&shop, 11).await;
    consumer.stop().await.unwrap();
}

in_both_modes!(a_start_after_version_0_1_repeats_and_skips_nothing);
