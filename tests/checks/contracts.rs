//! The contract check fails closed, and agrees with serde.

use outbox::{
    Bus, HandlerError, IntegrationEvent, Json,
    contracts::{Contract, misfits, misfits_among},
    handler, handlers,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::types;

#[test]
fn compatible_means_that_serde_decodes_the_values() {
    let types = types::all();
    let (mut compatible, mut wrong) = (Vec::new(), Vec::new());
    for sent in &types {
        for wanted in &types {
            let (found, pair) = (
                misfits(&sent.publisher, &wanted.consumer),
                (sent.name, wanted.name),
            );
            if found.is_empty() {
                compatible.push(pair);
                wrong.extend(
                    sent.refused_by(wanted)
                        .map(|payload| format!("{pair:?} refuses {payload}")),
                );
            } else if sent.name == wanted.name {
                wrong.push(format!("{pair:?}: {found:?}"));
            }
        }
    }
    assert_eq!(wrong, [""; 0]);
    // A check that refuses everything is of no use.
    for pair in [
        ("u8", "i32"),
        ("u64", "Option<u64>"),
        ("i64", "f64"),
        ("Ipv4Addr", "IpAddr"),
        ("SocketAddr", "String"),
        ("[u8; 2]", "Vec<i64>"),
        ("Point", "OnlyX"),
        ("Tree", "WideTree"),
        ("Two", "Three"),
        ("Three", "String"),
        ("External", "WideExternal"),
        ("Flat", "WideInternal"),
        ("u8", "Untagged"),
        ("Adjacent", "Value"),
    ] {
        assert!(compatible.contains(&pair), "{pair:?}");
    }
}

/// AsyncAPI resolves each reference from the document's root.
#[test]
fn the_references_of_a_recursive_event_resolve_in_its_document() {
    #[derive(Serialize, Deserialize, JsonSchema, IntegrationEvent)]
    #[event(subject = "shop.menus.changed")]
    struct Menu {
        submenus: Vec<Self>,
        dish: Dish,
    }
    #[derive(Serialize, Deserialize, JsonSchema)]
    struct Dish {
        sides: Vec<Self>,
    }
    let document = Contract::new("shop", "1").publishes::<Menu>().document();
    let text = document["components"].to_string();
    let references: Vec<_> = text.split(r##""$ref":"#"##).skip(1).collect();
    assert!(references.len() >= 2, "{text}");
    for rest in references {
        let (pointer, _) = rest.split_once('"').unwrap();
        let target = document.pointer(pointer).expect(pointer);
        assert_eq!(target["type"], "object", "{pointer}");
    }
}

macro_rules! events {
    ($(#[event $attribute:tt] $name:ident $fields:tt)*) => {$(
        #[derive(Serialize, Deserialize, JsonSchema, IntegrationEvent)]
        #[event $attribute]
        struct $name $fields
    )*};
}

events! {
    #[event(subject = "shop.orders.placed")] Placed { id: u64, note: Option<String> }
    #[event(subject = "shop.orders.created")] Created { id: u64 }
    #[event(subject = "shop.orders.placed")] Renamed { id: u64, comment: Option<String> }
    #[event(subject = "shop.orders.placed")] Extended { id: u64, note: Option<String>, gift: Option<bool> }
    #[event(subject = "shop.orders.placed")] Narrow { id: u8 }
    #[event(subject = "shop.orders.placed", version = 2)] WithoutUpcast { id: u64 }
    #[event(subject = "shop.orders.placed", version = 2, upcast_from = Placed)] Second { number: u64 }
}

impl From<Placed> for Second {
    fn from(older: Placed) -> Self {
        Self { number: older.id }
    }
}

fn shop() -> Value {
    Contract::new("shop", "1").publishes::<Placed>().document()
}

fn mails() -> Contract {
    Contract::new("mails", "1")
}

#[track_caller]
fn assert_found(publisher: &Value, consumer: &Value, words: &str) {
    let found = misfits(publisher, consumer);
    assert!(found.len() == 1 && found[0].contains(words), "{found:?}");
}

#[test]
fn changes_that_no_decoder_notices_are_found() {
    for (consumer, words) in [
        (
            mails().handles::<Created>("m"),
            "cannot tell: none of the services publishes `shop.orders.created`",
        ),
        (mails().handles::<Renamed>("m"), "was a field renamed?"),
        (mails().handles::<WithoutUpcast>("m"), "add `upcast_from`"),
        (
            mails().handles::<Second>("m"),
            "cannot tell: the consumer has no schema of `shop.orders.placed` in version 1",
        ),
        (
            mails().handles::<Second>("m").schema::<Narrow>(),
            "can be above 255",
        ),
        (mails().handles_without_schema::<Placed>("m"), "cannot tell"),
        (
            mails().publishes::<Created>(),
            "cannot tell: the consumer's document has no handler",
        ),
    ] {
        assert_found(&shop(), &consumer.document(), words);
    }
    for consumer in [
        mails().handles::<Extended>("m"),
        mails().handles::<Second>("m").schema::<Placed>(),
    ] {
        assert_eq!(misfits(&shop(), &consumer.document()), [""; 0]);
    }
    let other = Contract::new("other", "1")
        .publishes::<Created>()
        .document();
    let both = mails()
        .handles::<Placed>("m")
        .handles::<Created>("m")
        .document();
    assert_eq!(misfits_among([&shop(), &other], &both), [""; 0]);
}

#[test]
fn an_unknown_keyword_is_not_ignored() {
    for id in [
        json!({ "type": "integer", "multipleOf": 2 }),
        json!({ "type": "integer", "exclusiveMaximum": 9 }),
        json!({ "type": "integer", "maximum": 9.5 }),
        json!({ "type": "integer", "format": "money" }),
        json!({ "not": { "const": 7 } }),
        json!({ "dependencies": {} }),
        json!({ "$ref": "other.json#/id" }),
        json!({ "$ref": "#/properties/id" }),
        json!("integer"),
    ] {
        let mut consumer = mails().handles::<Placed>("m").document();
        consumer["components"]["messages"]["m.shop.orders.placed"]["payload"]["properties"]["id"] =
            id;
        assert_found(&shop(), &consumer, "cannot tell");
    }
}

#[tokio::test]
async fn a_contract_has_each_handler_of_its_runtime() {
    #[handler(consumer = "mails")]
    async fn confirm(_: Second) -> Result<(), HandlerError> {
        Ok(())
    }
    #[handler(consumer = "import", subject = "legacy.>")]
    async fn import(_: Json<u8>) -> Result<(), HandlerError> {
        Ok(())
    }
    let bus = Bus::new(
        "mails",
        sea_orm::Database::connect("sqlite::memory:").await.unwrap(),
    );
    let runtime = bus.runtime().consumer(handlers![confirm]);
    assert_found(
        &shop(),
        &Contract::of(&runtime, "1").document(),
        "add it with `Contract::schema`",
    );

    let complete = |contract: Contract| contract.schema::<Second>().schema::<Placed>().document();
    let document = complete(Contract::of(&runtime, "1"));
    assert_eq!(misfits(&shop(), &document), [""; 0]);
    assert_eq!(document, complete(mails().handles::<Second>("mails")));

    let runtime = runtime.consumer(handlers![import]);
    assert_found(
        &shop(),
        &complete(Contract::of(&runtime, "1")),
        "cannot tell: a handler of `legacy.>`",
    );
}

#[test]
fn a_document_has_the_subject_and_the_headers_of_the_wire() {
    #[derive(Serialize, Deserialize, JsonSchema, IntegrationEvent)]
    #[event(subject = "shop.paid")]
    struct Paid {}

    let staging = outbox::JetStream::builder().namespace("staging");
    let publisher = Contract::new("shop", "1")
        .publishes::<Paid>()
        .nats(&staging)
        .document();
    assert_eq!(
        publisher["channels"]["shop.paid"]["address"],
        "staging.shop.paid"
    );
    let headers =
        &publisher["components"]["messages"]["publish.shop.paid"]["headers"]["properties"];
    assert_eq!(
        headers["ce-datacontenttype"],
        json!({ "const": "application/json" })
    );
    let consumer = Contract::new("depot", "1")
        .handles::<Paid>("stock")
        .document();
    assert_eq!(misfits(&publisher, &consumer), [""; 0]);
}
