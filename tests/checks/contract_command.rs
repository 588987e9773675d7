//! Contracts between services.

use std::{path::Path, process::Stdio};

use outbox::{
    IntegrationEvent,
    codec::Prost,
    contracts::{Binding, Contract, misfits},
};
use outbox_tests::{Database, NatsServer};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::admin::command_line::run;

/// A customer has ordered something.
#[derive(Serialize, Deserialize, JsonSchema, IntegrationEvent)]
#[event(subject = "shop.orders.placed", key = order_id)]
struct OrderPlaced {
    order_id: u64,
    items: Vec<Item>,
    payment: Payment,
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct Item {
    name: String,
    note: Option<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
enum Payment {
    Cash,
    Card { last_digits: String },
}

/// The types of the same event in other services.
mod expected {
    use super::*;

    #[derive(Serialize, Deserialize, JsonSchema, IntegrationEvent)]
    #[event(subject = "shop.orders.placed")]
    pub(super) struct Less {
        items: Vec<Name>,
    }

    #[derive(Serialize, Deserialize, JsonSchema)]
    struct Name {
        name: String,
    }

    #[derive(Serialize, Deserialize, JsonSchema, IntegrationEvent)]
    #[event(subject = "shop.orders.placed")]
    pub(super) struct More {
        order_id: String,
        items: Vec<super::Item>,
        payment: Payment,
        customer: String,
    }

    #[derive(Serialize, Deserialize, JsonSchema)]
    enum Payment {
        Cash,
        Voucher { code: String },
    }

    #[derive(Serialize, Deserialize, JsonSchema, IntegrationEvent)]
    #[event(subject = "shop.orders.placed", version = 2)]
    pub(super) struct Newer {
        order_id: u64,
    }
}

fn shop() -> Value {
    let contract = Contract::new("shop", "1.0.0").publishes::<OrderPlaced>();
    contract.handles::<OrderPlaced>("shipping").document()
}

#[derive(prost::Message, IntegrationEvent)]
#[event(subject = "shop.{tenant}.orders.placed", codec = Prost)]
struct OfTenant {
    #[prost(string, tag = "1")]
    tenant: String,
}

fn tenants() -> Value {
    let contract = Contract::new("shop", "2.0.0");
    contract.publishes_without_schema::<OfTenant>().document()
}

#[test]
fn a_contract_has_the_fields_of_a_subject_and_the_content_type() {
    #[derive(prost::Message, IntegrationEvent)]
    #[event(subject = "shop.{customer}.orders.placed", codec = Prost)]
    struct Renamed {
        #[prost(string, tag = "1")]
        customer: String,
    }
    let document = tenants();
    let channel = &document["channels"]["shop._tenant_.orders.placed"];
    assert_eq!(channel["address"], "shop.{tenant}.orders.placed");
    assert!(channel["parameters"]["tenant"].is_object(), "{channel}");
    let reader = Contract::new("mails", "1.0.0").handles_without_schema::<Renamed>("mails");
    assert_eq!(
        misfits(&document, &reader.document()),
        ["cannot tell: the publisher has no schema of `shop.orders.placed` in version 1"]
    );
    assert_eq!(
        misfits(&document, &shop()),
        [
            "`shop.orders.placed` is published to `shop.{tenant}.orders.placed`, and the consumer reads `shop.orders.placed`",
            "`shop.orders.placed` is published as `application/protobuf`, and the consumer reads `application/json`",
        ]
    );
}

#[test]
fn a_private_event_needs_no_publisher() {
    let mails = || Contract::new("mails", "1.0.0").handles::<OrderPlaced>("mails");
    assert_ne!(mails().document()["operations"], json!({}));
    assert_eq!(
        mails().private::<OrderPlaced>().document()["operations"],
        json!({})
    );
}

/// Checks JSON documents with Python's `jsonschema`.
async fn validate(cases: &Value) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut child = tokio::process::Command::new("python3")
        .arg(root.join("contracts/validate.py"))
        .env("PYTHONPATH", outbox_tests::program("python", ""))
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .expect("start python3");
    let mut stdin = child.stdin.take().unwrap();
    let text = cases.to_string();
    tokio::io::AsyncWriteExt::write_all(&mut stdin, text.as_bytes())
        .await
        .unwrap();
    drop(stdin);
    let output = child.wait_with_output().await.unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
}

/// The document follows the official schema, and events follow the document.
#[tokio::test(flavor = "multi_thread")]
async fn a_contract_is_a_valid_asyncapi_document() {
    let document = shop();
    let official: Value =
        serde_json::from_str(include_str!("../contracts/asyncapi-3.0.0.json")).unwrap();
    let payload =
        document["components"]["messages"]["publish.shop.orders.placed"]["payload"].clone();
    let event = OrderPlaced {
        order_id: 7,
        items: vec![Item {
            name: "kettle".to_owned(),
            note: None,
        }],
        payment: Payment::Card {
            last_digits: "1234".to_owned(),
        },
    };
    validate(&json!([
        { "schema": official, "document": document, "valid": true },
        { "schema": official, "document": tenants(), "valid": true },
        { "schema": official, "document": { "asyncapi": "3.0.0" }, "valid": false },
        { "schema": payload, "document": event, "valid": true },
        { "schema": payload, "document": { "order_id": 7 }, "valid": false },
    ]))
    .await;
    assert_eq!(
        document["operations"]["shipping.shop.orders.placed"]["action"],
        "receive"
    );
}

/// An enum with documentation, text in place of an enum, and fields beside a flattened enum.
#[test]
fn schemas_are_compared_by_what_they_allow() {
    #[derive(Serialize, Deserialize, JsonSchema)]
    enum State {
        Open,
        Closed,
    }

    #[derive(Serialize, Deserialize, JsonSchema)]
    enum Described {
        /// It can be changed.
        Open,
        /// It cannot.
        Closed,
    }

    #[derive(Serialize, Deserialize, JsonSchema)]
    #[serde(tag = "kind")]
    enum Tagged {
        Cash,
        Card { digits: String },
    }

    macro_rules! event {
        ($name:ident { $($(#[$attribute:meta])* $field:ident: $kind:ty),* }) => {
            #[derive(Serialize, Deserialize, JsonSchema, IntegrationEvent)]
            #[event(subject = "shop.compared")]
            struct $name { $($(#[$attribute])* $field: $kind),* }
        };
    }
    event!(Sent {
        state: State,
        number: u64,
        #[serde(flatten)]
        payment: Tagged
    });
    event!(Same { state: Option<Described>, number: f64 });
    event!(Text { state: String });
    event!(Strict { state: Option<State> });
    event!(Less {
        #[serde(flatten)]
        payment: Tagged
    });
    let sent = Contract::new("a", "1").publishes::<Sent>().document();
    let same = Contract::new("b", "1").handles::<Same>("b").document();
    assert_eq!(misfits(&sent, &same), Vec::<String>::new());
    let less = Contract::new("b", "1").handles::<Less>("b").document();
    assert_eq!(misfits(&sent, &less), Vec::<String>::new());
    let text = Contract::new("a", "1").publishes::<Text>().document();
    let strict = Contract::new("b", "1").handles::<Strict>("b").document();
    let found = misfits(&text, &strict);
    assert!(
        found.len() == 1 && found[0].contains("only some values"),
        "{found:?}"
    );
}

#[test]
fn contracts_that_do_not_fit_are_found() {
    let mails = |contract: Contract| contract.document();
    let contract = || Contract::new("mails", "1.0.0");
    assert_eq!(misfits(&shop(), &shop()), Vec::<String>::new());
    let less = mails(contract().handles::<expected::Less>("mails"));
    assert_eq!(
        misfits(&shop(), &less),
        Vec::<String>::new(),
        "it needs only a part"
    );
    let more = misfits(
        &shop(),
        &mails(contract().handles::<expected::More>("mails")),
    );
    for expected in [
        "order_id`, can be `integer`",
        "can lack the field \"customer\"",
        "can be \"Card\"",
    ] {
        assert!(
            more.iter().any(|misfit| misfit.contains(expected)),
            "{expected} in {more:#?}"
        );
    }
    let newer = mails(contract().publishes::<expected::Newer>());
    let found = misfits(&newer, &shop());
    assert!(found[0].contains("deploy the consumer first"), "{found:?}");
}

#[tokio::test]
async fn the_command_checks_contracts() {
    let db = Database::Sqlite.fresh().await;
    let nats = NatsServer::start().await;
    let nats = Some(nats.nats().url());
    let folder = tempfile::tempdir().unwrap();
    let mails = Contract::new("mails", "1.0.0").handles::<expected::More>("mails");
    for (file, contract) in [("shop.json", shop()), ("mails.json", mails.document())] {
        std::fs::write(folder.path().join(file), contract.to_string()).unwrap();
    }
    let folder = folder.path().display();

    let check = format!("permissions --service shop {folder}/shop.json");
    let without_nats = run(&db.url, None, &check).await;
    assert!(without_nats.contains("set NATS_URL"), "{without_nats}");
    let without_stream = run(&db.url, nats, &check).await;
    let missing = "no stream stores messages for subject `shop.orders.placed`";
    assert!(without_stream.contains(missing), "{without_stream}");

    let compared = run(
        &db.url,
        None,
        &format!("contract {folder}/shop.json {folder}/mails.json"),
    )
    .await;
    assert!(compared.contains("customer"), "{compared}");
}

#[test]
fn a_contract_names_the_headers_on_the_wire() {
    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.second", version = 2)]
    struct Second {}

    for (binding, prefix) in [
        (Binding::Nats, "ce-"),
        (Binding::Kafka, "ce_"),
        (Binding::Amqp, "cloudEvents_"),
    ] {
        let contract = Contract::new("shop", "1.0.0")
            .binding(binding)
            .publishes::<OrderPlaced>();
        let document = contract.publishes_without_schema::<Second>().document();
        let required = |event: &str| {
            document["components"]["messages"][format!("publish.{event}")]["headers"]["required"]
                .clone()
        };
        let names = ["specversion", "id", "source", "type", "eventversion"]
            .map(|name| format!("{prefix}{name}"));
        assert_eq!(required("shop.orders.placed"), json!(names[..4]));
        assert_eq!(required("shop.second"), json!(names));
    }
}
