//! Tests that each broker adapter has to pass. They need the feature `conformance`.
//!
//! [`broker_conformance!`](crate::broker_conformance) makes a test of each check. Its argument is an async function that
//! returns a [`Setup`]: a connected broker and a subject prefix that no other test uses.
//!
//! [The documentation of `broker`](crate::broker#3-test) has an example.
#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::missing_panics_doc,
    reason = "a test fails by panicking"
)]

use std::time::Duration;

use uuid::Uuid;

use crate::{broker::WireMessage, message::headers::Headers};

pub mod publishing;
pub mod source;

/// How long a check waits for something that must not happen, such as a delivery out of order.
const MOMENT: Duration = Duration::from_millis(400);

/// The broker that is tested.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Setup<B> {
    /// The broker.
    pub broker: B,
    /// The prefix of the subjects that the broker carries, without a dot at its end.
    pub prefix: String,
}

impl<B> Setup<B> {
    /// Creates a setup for a broker that carries `<prefix>.>`. No other test may use this prefix.
    pub fn new(broker: B, prefix: impl Into<String>) -> Self {
        Self {
            broker,
            prefix: prefix.into(),
        }
    }

    fn subject(&self) -> String {
        format!("{}.orders.placed", self.prefix)
    }

    fn message(&self, text: &str) -> WireMessage {
        let mut headers = Headers::new();
        headers.append("ce-id", "1");
        headers.append("tenant", "acme 🦀");
        headers.append("twice", "a");
        headers.append("twice", "b");
        WireMessage {
            id: Some(Uuid::new_v4()),
            subject: self.subject(),
            headers,
            payload: text.to_owned().into(),
        }
    }
}

fn unique(prefix: &str) -> String {
    format!("{prefix}_{}", Uuid::new_v4().simple())
}

/// Returns the message's sorted headers, without those that NATS adds.
fn headers(message: &WireMessage) -> Vec<(String, String)> {
    let own = |name: &str| !name.to_ascii_lowercase().starts_with("nats-");
    let headers = message.headers.iter().filter(|(name, _)| own(name));
    let mut headers: Vec<_> = headers.map(|(n, v)| (n.to_owned(), v.to_owned())).collect();
    headers.sort();
    headers
}

/// Makes a test of each check in [`conformance`](crate::conformance). The second argument chooses a part:
///
/// | part | `Setup` has |
/// |---|---|
/// | `publishing` | a [`PublishingBroker`](crate::broker::PublishingBroker) |
/// | `source` | a [`SourceBroker`](crate::broker::SourceBroker) |
#[macro_export]
macro_rules! broker_conformance {
    ($setup:path, publishing) => {
        $crate::broker_conformance! { @ $setup, publishing:
            a_confirmation_names_the_position
            a_bad_subject_is_rejected_alone
        }
    };
    ($setup:path, source) => {
        $crate::broker_conformance! { @ $setup, source:
            a_message_arrives_unchanged
            only_unacknowledged_messages_come_again
            a_dropped_receive_loses_nothing
            a_second_source_keeps_the_order
            each_consumer_gets_its_subjects
            the_backlog_is_known
        }
    };
    (@ $setup:path, $part:ident: $($check:ident)*) => {
        $(
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $check() {
                $crate::conformance::$part::$check($setup().await).await;
            }
        )*
    };
}
