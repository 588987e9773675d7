//! Payloads in other formats than JSON.

use std::sync::{Arc, Mutex};

use outbox::{
    Envelope, HandlerError, IntegrationEvent, State,
    admin::Action,
    codec::{Codec, CodecError, Prost},
    handler, handlers,
};
use outbox_core::{Delivery, error::DecodeErrorKind, wire};
use outbox_tests::{Database, Operate, test_on};
use prost::Message;
use serde::{Deserialize, Serialize};

use crate::consume::{
    cell::{Broker, Cell, Mode},
    world::World,
};

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.scans.added")]
struct ScanV1(String);

#[derive(Message, IntegrationEvent)]
#[event(subject = "shop.scans.added", version = 2, codec = Prost, upcast_from = ScanV1)]
struct Scan {
    #[prost(bytes, tag = "1")]
    image: Vec<u8>,
}

impl From<ScanV1> for Scan {
    fn from(older: ScanV1) -> Self {
        let image = older.0.into_bytes();
        Self { image }
    }
}

/// A publisher with another codec for the same version. Protobuf would read these bytes without an error.
#[derive(IntegrationEvent)]
#[event(subject = "shop.scans.added", version = 2, codec = Raw)]
struct Foreign(Vec<u8>);

struct Raw;

impl Codec<Foreign> for Raw {
    const CONTENT_TYPE: &'static str = "image/png; profile=\"a b\"";

    fn encode(event: &Foreign) -> Result<Vec<u8>, CodecError> {
        Ok(event.0.clone())
    }

    fn decode(payload: &[u8]) -> Result<Foreign, CodecError> {
        Ok(Foreign(payload.to_vec()))
    }
}

/// The content type and the image of each call.
type Calls = Arc<Mutex<Vec<(String, Vec<u8>)>>>;

/// Rejects each image the first time.
#[handler(consumer = "worker")]
async fn look(scan: Envelope<Scan>, calls: State<Calls>) -> Result<(), HandlerError> {
    let call = (scan.content_type, scan.payload.image);
    let mut calls = calls.lock().unwrap();
    let is_known = calls.contains(&call) || call.1 == b"edited";
    calls.push(call);
    is_known.then_some(()).ok_or(HandlerError::reject("new"))
}

test_on!(binary_payloads_survive_dead_letters_and_replays: postgres, mariadb, mysql, sqlite);

async fn binary_payloads_survive_dead_letters_and_replays(database: Database) {
    for broker in [Broker::Database, Broker::JetStream] {
        let mut cell = Cell::of(Mode::Plain, database);
        cell.broker = broker;
        let world = World::open(cell).await;
        let (bus, calls) = (&world.bus, Calls::default());
        let scan = |image: &[u8]| Scan {
            image: image.to_vec(),
        };
        let every_byte = Vec::from_iter(0..=255);
        let tx = bus.begin().await.unwrap();
        // The payload of the second one has no bytes.
        let scans = [scan(&every_byte), scan(b""), scan(b"wrong")];
        let ids = bus.publish_all(&tx, &scans).await.unwrap();
        bus.publish(&tx, &ScanV1("old".to_owned())).await.unwrap();
        bus.publish(&tx, &Foreign(scan(b"garbage").encode_to_vec()))
            .await
            .unwrap();
        tx.commit().await.unwrap();
        let runtime = bus
            .runtime()
            .consumer(handlers![look])
            .state(Arc::clone(&calls));
        let running = runtime.broker(world.broker()).start().await.unwrap();
        let all_dead = async || world.dead_letters().await.len() == 5;
        world.until("five dead letters", all_dead).await;
        world.settle(&running).await;
        for letter in world.dead_letters().await {
            if letter.reason == "undecodable" {
                let both = ["content type `image/png`", "as `application/protobuf`"];
                assert!(
                    both.iter().all(|it| letter.error.contains(it)),
                    "{letter:?}"
                );
                world.discard(&letter).await;
            } else if letter.message_id == Some(ids[2]) {
                let edit = Action::Edit(letter.id.into(), scan(b"edited").encode_to_vec());
                {
                    let admin = bus.admin().broker(world.broker());
                    let content = admin.open(&letter.id.into(), "ann").await.unwrap().unwrap();
                    // These bytes are UTF-8, but an editor for text would break them.
                    assert_eq!(
                        (&*content.payload, content.text()),
                        (&b"\n\x05wrong"[..], None)
                    );
                    let plan = admin.plan(edit.clone()).await.unwrap();
                    assert!(plan.warnings()[0].contains("`application/protobuf`"));
                    assert!(admin.act(edit).await.unwrap());
                };
            } else {
                world.replay(&letter).await;
            }
        }
        let handled = async || calls.lock().unwrap().len() >= 8;
        world.until("the replays", handled).await;
        world.settle(&running).await;
        running.stop().await.unwrap();
        assert_eq!(world.dead_letters().await, []);
        let mut replayed = calls.lock().unwrap().split_off(4);
        replayed.sort();
        let call = |format, image: &[u8]| (format!("application/{format}"), image.to_vec());
        let expected = [
            call("json", b"old"),
            call("protobuf", b""),
            call("protobuf", &every_byte),
            call("protobuf", b"edited"),
        ];
        assert_eq!(replayed, expected);
    }
}

#[test]
fn content_types_are_compared_by_their_format() {
    use DecodeErrorKind::{ContentType, NewerVersion, Payload};
    let delivery = Delivery::test(&Scan::default()).unwrap();
    let mut message = delivery.envelope().clone();
    assert!(wire::decode_event::<Scan>(&message).is_ok());
    for (version, content_type, payload, expected) in [
        (1, "Application/JSON ; charset=utf-8", "\"a\"", None),
        (1, "text/json", "\"a\"", None),
        (1, "application/vnd.shop.v1+json", "\"a\"", None),
        (1, "application/protobuf", "\"a\"", Some(ContentType)),
        (1, "application/jsonl", "\"a\"", Some(ContentType)),
        (2, "application/x-protobuf; messageType=Scan", "", None),
        (2, "application/json", "", Some(ContentType)),
        (2, "application/protobuf", "\n\x09secret", Some(Payload)),
        (3, "application/cbor", "", Some(NewerVersion)),
    ] {
        (message.version, message.payload) = (version, payload.into());
        message.content_type = content_type.to_owned();
        let error = wire::decode_event::<Scan>(&message).err();
        assert!(!format!("{error:?}").contains("secret"), "{error:?}");
        assert_eq!(error.map(|it| it.kind()), expected, "{content_type}");
    }
}

/// The guide's example is compiled here, so that the quick start does not have to compile prost for a doc test.
mod guide {
    use outbox::{IntegrationEvent, codec::Prost};

    #[derive(prost::Message, IntegrationEvent)]
    #[event(subject = "shop.{tenant}.orders.placed", codec = Prost)]
    struct OrderPlaced {
        #[prost(string, tag = "1")]
        tenant: String,
        #[prost(uint64, tag = "2")]
        order_id: u64,
    }

    #[test]
    fn the_guides_protobuf_event_compiles() {
        let page = include_str!("../../../docs/guide/publish.md");
        let (_, section) = page.split_once("## Protobuf").unwrap();
        let block = section.split("```").nth(1).unwrap();
        let own = include_str!("codecs.rs");
        assert!(
            block.lines().skip(1).all(|line| own.contains(line)),
            "{block}"
        );
        assert_eq!(OrderPlaced::SUBJECT, "shop.*.orders.placed");
    }
}
