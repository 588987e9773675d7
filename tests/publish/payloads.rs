//! `publish` writes equal bytes for equal events with an id, and refuses an event that would arrive changed.

use std::{
    collections::{BTreeMap, BinaryHeap, HashMap, HashSet},
    time::{Duration, SystemTime},
};

use outbox::{
    Bus, IntegrationEvent, PublishOptions, SqlValue,
    error::{PublishError, PublishErrorKind},
};
use outbox_tests::Database;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json, value::RawValue};
use uuid::Uuid;

/// Declares events whose subject does not matter.
macro_rules! events {
    ($($event:item)+) => {$(
        #[derive(Default, Serialize, Deserialize, IntegrationEvent)]
        #[event(subject = "shop.shapes.sent")]
        $event
    )+};
}

/// Returns the payload of `event`, if it has an id.
fn payload(bus: &Bus, event: &impl IntegrationEvent) -> Result<String, PublishError> {
    let options = PublishOptions::new().id(Uuid::max());
    let statements = bus.statements_with(event, options)?;
    let mut values = statements.iter().flat_map(|statement| &statement.values);
    Ok(values
        .find_map(|value| match value {
            SqlValue::Bytes(bytes) if bytes.starts_with(b"{") => {
                String::from_utf8(bytes.clone()).ok()
            }
            _ => None,
        })
        .unwrap())
}

#[derive(Serialize, Deserialize)]
enum Stock {
    Counted { shelves: HashMap<i32, u8>, by: u8 },
}

#[derive(Default, Serialize, Deserialize)]
struct Address {
    zip: u8,
    city: u8,
}

events! {
    struct Nested {
        stock: Vec<Option<Stock>>,
        list: Vec<u8>,
        any: Value,
        raw: Option<Box<RawValue>>,
        huge: HashMap<String, u128>,
    }

    struct Flattened {
        last: u8,
        #[serde(flatten)]
        address: Address,
        #[serde(flatten)]
        others: HashMap<String, u8>,
    }
}

#[tokio::test]
async fn an_id_sorts_the_keys_of_maps_and_nothing_else() {
    let db = Database::Sqlite.fresh().await;
    let bus = Bus::new("shop", db.connection);
    let shelves = HashMap::from([10, 9, -1, 2, 100, 3].map(|shelf| (shelf, 0)));
    let nested = Nested {
        stock: vec![Some(Stock::Counted { shelves, by: 1 })],
        list: vec![2, 1],
        any: json!({"b": {"d": 1, "c": 2}, "a": null}),
        raw: Some(RawValue::from_string(r#"{"b":1,"a":2}"#.to_owned()).unwrap()),
        huge: HashMap::from([("a!".to_owned(), u128::MAX), ("a".to_owned(), 0)]),
    };
    assert_eq!(
        payload(&bus, &nested).unwrap(),
        concat!(
            r#"{"stock":[{"Counted":{"shelves":{"-1":0,"2":0,"3":0,"9":0,"10":0,"100":0},"by":1}}],"#,
            r#""list":[2,1],"any":{"a":null,"b":{"c":2,"d":1}},"raw":{"b":1,"a":2},"#,
            r#""huge":{"a":0,"a!":340282366920938463463374607431768211455}}"#
        )
    );
    let others = ["9", "10", "b", "a", "\"", "c"].map(|name| (name.to_owned(), 1));
    let flattened = Flattened {
        others: others.into(),
        ..Flattened::default()
    };
    assert_eq!(
        payload(&bus, &flattened).unwrap(),
        r#"{"last":0,"zip":0,"city":0,"\"":1,"10":1,"9":1,"a":1,"b":1,"c":1}"#
    );
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Refund {
    Full { order: u64 },
    Partial { order: u64, cents: u64 },
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Amount {
    Float(f64),
    Whole(u64),
}

#[derive(Default, Serialize, Deserialize)]
struct Line {
    item: u32,
    #[serde(default = "euro", skip_serializing_if = "String::is_empty")]
    currency: String,
}

fn euro() -> String {
    "EUR".to_owned()
}

events! {
    struct Refunded {
        refunds: BTreeMap<String, Vec<Refund>>,
    }

    struct Measured {
        amounts: Vec<Amount>,
    }

    struct Computed {
        #[serde(skip_deserializing)]
        total: u64,
    }

    struct Ordinary {
        tags: HashSet<String>,
        nested: Vec<HashMap<u64, HashSet<u128>>>,
        heap: BinaryHeap<i32>,
        floats: (f32, f64, f64, f64),
        optional: Vec<Option<u8>>,
        #[serde(skip)]
        _cache: u8,
        lines: Vec<Line>,
        times: Option<(SystemTime, Duration)>,
        amounts: Vec<Amount>,
    }
}

#[tokio::test]
async fn an_event_that_would_arrive_changed_is_refused() {
    const SECRET: u64 = 4711;
    let db = Database::Sqlite.fresh().await;
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    let refunded = |refund| Refunded {
        refunds: [(SECRET.to_string(), vec![Refund::Full { order: 1 }, refund])].into(),
    };
    let partial = refunded(Refund::Partial {
        order: 1,
        cents: SECRET,
    });
    let rounded = Measured {
        amounts: vec![Amount::Whole((1 << 53) + 1)],
    };
    let tx = bus.begin().await.unwrap();
    let refused = [
        bus.publish(&tx, &partial).await.unwrap_err(),
        bus.publish_all(&tx, [&partial]).await.unwrap_err(),
        payload(&bus, &partial).unwrap_err(),
        bus.publish(&tx, &rounded).await.unwrap_err(),
        payload(&bus, &Computed { total: SECRET }).unwrap_err(),
    ];
    for error in refused {
        assert_eq!(error.kind(), PublishErrorKind::Payload);
        let text = format!("{error} {error:?}");
        assert!(text.contains("lossy = true"), "{text}");
        assert!(!text.contains(&SECRET.to_string()), "{text}");
    }
    let full = refunded(Refund::Full { order: 2 });
    bus.publish(&tx, &full).await.unwrap();
}

#[tokio::test]
async fn ordinary_types_are_not_refused() {
    let db = Database::Sqlite.fresh().await;
    let bus = Bus::new("shop", db.connection);
    let line = |item| Line {
        item,
        currency: if item % 2 == 0 { "" } else { "USD" }.to_owned(),
    };
    let huge = || (u128::MAX - 20..=u128::MAX).collect();
    let event = Ordinary {
        tags: (0..100).map(|tag| tag.to_string()).collect(),
        nested: vec![(0..9).map(|key| (key, huge())).collect(), HashMap::new()],
        heap: (0..20).collect(),
        floats: (0.1, 0.1 + 0.2, f64::MAX, -0.0),
        optional: vec![None, Some(1), None],
        _cache: 1,
        lines: (0..30).map(line).collect(),
        times: Some((SystemTime::now(), Duration::MAX)),
        amounts: vec![Amount::Whole(3), Amount::Float(0.5)],
    };
    bus.statements(&event).unwrap();
    payload(&bus, &event).unwrap();
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.shapes.sent", lossy = true)]
struct ForOtherLanguages(Computed);

#[tokio::test]
async fn an_event_can_declare_that_it_loses_values() {
    let db = Database::Sqlite.fresh().await;
    let bus = Bus::new("shop", db.connection);
    let event = ForOtherLanguages(Computed { total: 1 });
    assert_eq!(payload(&bus, &event).unwrap(), r#"{"total":1}"#);
}

fn lower_case<'de, D: serde::Deserializer<'de>>(text: D) -> Result<String, D::Error> {
    Ok(String::deserialize(text)?.to_lowercase())
}

#[derive(Default, Serialize, Deserialize)]
struct Contact {
    #[serde(deserialize_with = "lower_case")]
    address: String,
    weight: Option<f32>,
}

events! {
    struct Signed {
        limit: Option<f64>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        note: Option<Value>,
        contacts: HashMap<String, Vec<Contact>>,
        #[serde(flatten)]
        own: Contact,
    }
}

#[tokio::test]
async fn a_refusal_names_the_field_that_would_change() {
    let db = Database::Sqlite.fresh().await;
    let bus = Bus::new("shop", db.connection);
    let contact = |address: &str, weight| Contact {
        address: address.to_owned(),
        weight,
    };
    let listed = |wrong| Signed {
        contacts: [("secret".to_owned(), vec![contact("b", None), wrong])].into(),
        ..Signed::default()
    };
    for (event, field, advice) in [
        (
            Signed {
                limit: Some(f64::INFINITY),
                ..Signed::default()
            },
            "`limit`",
            "finite",
        ),
        (
            Signed {
                own: contact("", Some(f32::NAN)),
                ..Signed::default()
            },
            "`weight`",
            "finite",
        ),
        (
            listed(contact("a", Some(f32::NEG_INFINITY))),
            "`contacts.*.weight`",
            "finite",
        ),
        (
            listed(contact("Secret", None)),
            "`contacts.*.address`",
            "deserialize_with",
        ),
        (
            Signed {
                own: contact("Secret", None),
                ..Signed::default()
            },
            "`address`",
            "deserialize_with",
        ),
    ] {
        let error = payload(&bus, &event).unwrap_err().to_string();
        assert!(error.contains(field) && error.contains(advice), "{error}");
        assert!(
            !error.contains("ecret") && !error.contains("untagged"),
            "{error}"
        );
    }
    let with_null = Signed {
        note: Some(Value::Null),
        ..listed(contact("null", Some(1.5)))
    };
    payload(&bus, &with_null).unwrap();
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Delivery {
    Parcel { shelves: BTreeMap<u32, u8> },
    Note(String),
}

#[derive(Default, Serialize, Deserialize)]
struct Shelves {
    stock: HashMap<u32, u8>,
}

events! {
    struct Delivered {
        deliveries: BTreeMap<String, Delivery>,
        routes: BTreeMap<(u8, u8), u8>,
        #[serde(flatten)]
        shelves: Shelves,
    }
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.shapes.sent", lossy = true)]
struct Weighed(Contact);

#[tokio::test]
async fn a_refusal_names_the_field_that_serde_cannot_write_or_read() {
    let db = Database::Sqlite.fresh().await;
    let bus = Bus::new("shop", db.connection);
    let delivered = |delivery| Delivered {
        deliveries: [("secret".to_owned(), delivery)].into(),
        ..Delivered::default()
    };
    let flattened = Delivered {
        shelves: Shelves {
            stock: [(1, 1)].into(),
        },
        ..Delivered::default()
    };
    let with_routes = Delivered {
        routes: [((1, 1), 1)].into(),
        ..Delivered::default()
    };
    for (event, expected) in [
        (
            delivered(Delivery::Parcel {
                shelves: [(1, 1)].into(),
            }),
            "`deliveries.*.shelves` has numbers as keys",
        ),
        (flattened, "`stock` has numbers as keys"),
        (
            delivered(Delivery::Note("secret".to_owned())),
            "`deliveries.*` cannot be written",
        ),
        (with_routes, "`routes` cannot be written"),
    ] {
        let error = payload(&bus, &event).unwrap_err().to_string();
        assert!(
            error.contains(expected) && !error.contains("secret"),
            "{error}"
        );
    }
    let lossy = Weighed(Contact {
        address: "A".to_owned(),
        weight: Some(f32::INFINITY),
    });
    let error = payload(&bus, &lossy).unwrap_err().to_string();
    assert!(
        error.contains("`weight`") && !error.contains("lossy"),
        "{error}"
    );
}
