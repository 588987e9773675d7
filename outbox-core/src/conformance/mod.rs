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

use crate::{
    broker::{
        ConsumerSpec, Delivered, History, PublishAck, Publisher, PublishingBroker, StartAt,
        SubscribingBroker, Subscription, WireMessage,
    },
    message::headers::Headers,
};

pub mod dead_letters;
pub mod publishing;
pub mod source;
pub mod subscribing;

/// The ack wait of the consumers in these tests.
pub const ACK_WAIT: Duration = Duration::from_secs(2);
const SOON: Duration = Duration::from_secs(10);
/// Long enough for something wrong to happen.
const MOMENT: Duration = Duration::from_millis(400);

/// The broker that is tested.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Setup<B> {
    /// The broker, without dead letters.
    pub broker: B,
    /// The prefix of the subjects that the broker carries, without a dot at its end.
    pub prefix: String,
}

impl<B> Setup<B> {
    /// A broker without dead letters that carries `<prefix>.>`. No other test uses this prefix.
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

    fn spec(&self, name: &str) -> ConsumerSpec {
        ConsumerSpec {
            name: name.to_owned(),
            subjects: vec![self.subject()],
            ack_wait: ACK_WAIT,
            start: StartAt::Beginning,
            order: None,
            history: History::Unknown,
            keys: Default::default(),
        }
    }
}

impl<B: PublishingBroker> Setup<B> {
    async fn publish(&self, texts: &[&str]) -> Vec<PublishAck> {
        let publisher = self.broker.publisher().await.expect("a publisher");
        let mut receipts = Vec::new();
        for text in texts {
            receipts.push(
                publisher
                    .publish(self.message(text))
                    .await
                    .expect("published"),
            );
        }
        receipts
    }
}

impl<B: SubscribingBroker> Setup<B> {
    /// Subscribes with an ack wait that does not end during a test, so that only the test causes redeliveries.
    async fn subscribe_without_expiry(&self, name: &str) -> B::Subscription {
        let spec = ConsumerSpec {
            ack_wait: Duration::from_secs(600),
            ..self.spec(name)
        };
        self.broker.subscribe(&spec).await.expect("subscribe")
    }

    async fn subscribe(&self, name: &str) -> B::Subscription {
        self.broker
            .subscribe(&self.spec(name))
            .await
            .expect("subscribe")
    }
}

fn unique(prefix: &str) -> String {
    format!("{prefix}_{}", Uuid::new_v4().simple())
}

fn headers(message: &WireMessage) -> Vec<(String, String)> {
    let own = |name: &str| !name.to_ascii_lowercase().starts_with("nats-");
    let headers = message.headers.iter().filter(|(name, _)| own(name));
    let mut headers: Vec<_> = headers.map(|(n, v)| (n.to_owned(), v.to_owned())).collect();
    headers.sort();
    headers
}

async fn some<S: Subscription>(subscription: &mut S, demand: usize) -> Vec<Delivered<S::Handle>> {
    let pulled = tokio::time::timeout(SOON, subscription.pull(demand)).await;
    pulled.expect("a delivery in time").expect("a delivery")
}

async fn one<S: Subscription>(subscription: &mut S) -> Delivered<S::Handle> {
    let mut pulled = some(subscription, 1).await;
    assert_eq!(pulled.len(), 1);
    pulled.remove(0)
}

async fn nothing<S: Subscription>(subscription: &mut S, within: Duration) {
    if let Ok(pulled) = tokio::time::timeout(within, subscription.pull(1)).await {
        let pulled = pulled.expect("no error");
        panic!("{:?} was delivered", pulled[0].message);
    }
}

fn text<H>(delivered: &Delivered<H>) -> &str {
    std::str::from_utf8(&delivered.message.payload).expect("a payload in UTF-8")
}

/// Makes a test of each check in [`conformance`](crate::conformance). The second argument chooses a part:
///
/// | part | `Setup` has |
/// |---|---|
/// | `publishing` | a [`PublishingBroker`] |
/// | `source` | a [`SourceBroker`](crate::broker::SourceBroker) |
/// | `queued` | a `SourceBroker` with the queues of a store, from `store.queued(broker)` |
/// | `subscribing`, `dead_letters` | a [`Broker`](crate::broker::Broker) that delivers directly |
/// | none: `publishing`, `subscribing` and `dead_letters` | the same |
#[macro_export]
macro_rules! broker_conformance {
    ($setup:path) => {
        $crate::broker_conformance!($setup, publishing);
        $crate::broker_conformance!($setup, subscribing);
        $crate::broker_conformance!($setup, dead_letters);
    };
    ($setup:path, publishing) => {
        $crate::broker_conformance! { @ $setup, publishing:
            a_confirmation_names_the_place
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
    ($setup:path, queued) => {
        $crate::broker_conformance!(@ $setup, deliveries);
        $crate::broker_conformance!(@ $setup, letters);
    };
    // These checks need a stream that keeps old messages, or a consumer that sees a message as soon as it is confirmed.
    ($setup:path, subscribing) => {
        $crate::broker_conformance!(@ $setup, deliveries);
        $crate::broker_conformance! { @ $setup, subscribing:
            messages_arrive_unchanged_and_in_order
            a_new_consumer_starts_where_it_says
            pending_counts_waiting_and_unsettled
            a_pull_with_an_end_leaves_nothing_open
        }
    };
    ($setup:path, dead_letters) => {
        $crate::broker_conformance!(@ $setup, letters);
        $crate::broker_conformance! { @ $setup, dead_letters:
            the_oldest_unsettled_message_is_known
        }
    };
    (@ $setup:path, deliveries) => {
        $crate::broker_conformance! { @ $setup, subscribing:
            acknowledged_and_terminated_messages_do_not_return
            an_unsettled_message_returns_after_the_ack_wait
            progress_extends_the_ack_wait
            a_message_is_handed_back_with_its_delay
            a_delayed_message_blocks_nothing
            demand_is_never_exceeded
            nothing_is_fetched_ahead
            a_dropped_pull_loses_nothing
            consumers_are_independent
            other_subjects_are_not_delivered
            closing_hands_back
            clones_share_everything
            handles_outlive_their_subscription
        }
    };
    (@ $setup:path, letters) => {
        $crate::broker_conformance! { @ $setup, dead_letters:
            two_replays_at_once_are_one
            a_dead_letter_is_stored_once_and_complete
            an_unknown_number_is_no_letter
            letters_of_two_consumers_are_apart
            a_replay_brings_the_original_back
            a_replay_can_die_again
            a_replay_is_redelivered_like_any_message
            a_discarded_letter_is_gone
            letters_are_listed_in_pages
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
