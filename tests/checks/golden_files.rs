//! Examples of stored messages.

use std::{
    env,
    process::{Command, Output},
};

use outbox::{IntegrationEvent, codec::Prost, testing::golden};
use serde::{Deserialize, Serialize};

/// The same event after two changes. The first change can still read older messages, and the second one cannot.
mod shipment {
    use super::*;

    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.shipments.created")]
    pub(super) struct First {
        pub(super) order_id: u64,
    }

    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.shipments.created")]
    pub(super) struct Second {
        pub(super) order_id: u64,
        #[serde(default)]
        pub(super) carrier: String,
    }

    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.shipments.created")]
    pub(super) struct Third {
        pub(super) order_id: u64,
        pub(super) carrier: String,
    }

    /// The second version is Protobuf. Its field gets another number later.
    macro_rules! protobuf {
        ($name:ident, $tag:literal) => {
            #[derive(prost::Message, IntegrationEvent)]
            #[event(subject = "shop.shipments.created", version = 2, codec = Prost, upcast_from = Second)]
            pub(super) struct $name {
                #[prost(uint64, tag = $tag)]
                pub(super) order_id: u64,
            }

            impl From<Second> for $name {
                fn from(Second { order_id, .. }: Second) -> Self {
                    Self { order_id }
                }
            }
        };
    }

    protobuf!(Binary, "1");
    protobuf!(Renumbered, "2");
}

/// Runs itself again for each version, as `cargo test` does in a user's crate.
#[test]
fn an_accepted_change_does_not_hide_older_messages() {
    let (order_id, carrier) = (7, "dhl".to_owned());
    match env::var("SHIPMENT").as_deref() {
        Ok("first") => return golden(&shipment::First { order_id }),
        Ok("second") => return golden(&shipment::Second { order_id, carrier }),
        Ok("binary") => return golden(&shipment::Binary { order_id }),
        Ok("renumbered") => return golden(&shipment::Renumbered { order_id }),
        Ok(_) => return golden(&shipment::Third { order_id, carrier }),
        Err(_) => {}
    }
    let folder = tempfile::tempdir().unwrap();
    let test = |shipment, accept: bool| {
        let mut command = Command::new(env::current_exe().unwrap());
        command
            .args([
                "--exact",
                "checks::golden_files::an_accepted_change_does_not_hide_older_messages",
            ])
            .env("SHIPMENT", shipment)
            .env_remove("OUTBOX_ACCEPT")
            .env("CARGO_MANIFEST_DIR", folder.path());
        if accept {
            command.env("OUTBOX_ACCEPT", "1");
        }
        let Output { stdout, stderr, .. } = command.output().unwrap();
        String::from_utf8([stdout, stderr].concat()).unwrap()
    };
    let passed = "1 passed";
    assert!(test("first", false).contains("there is no example"));
    assert!(test("first", true).contains(passed));
    assert!(test("second", false).contains("`carrier`, is new"));
    assert!(test("second", true).contains(passed));
    assert!(test("second", false).contains(passed));
    for accept in [false, true] {
        let refused = test("third", accept);
        assert!(refused.contains("missing field `carrier`"), "{refused}");
    }
    assert!(test("binary", false).contains("v2.hex.json: there is no example"));
    assert!(test("binary", true).contains(passed));
    assert!(test("binary", false).contains(passed));
    assert!(test("renumbered", true).contains("drops a part of the payload"));
}
