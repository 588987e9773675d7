//! These checks test a [`SourceBroker`].

use std::{
    ops::Range,
    time::{Duration, Instant},
};

use tokio::time::{sleep, timeout};

use super::{MOMENT, Setup, headers, unique};
use crate::{
    broker::{Source, SourceBroker, SourceSpec, StartAt, WireMessage},
    message::wire_message::ORDERING_KEY,
};

/// The longest wait for a message. A broker can take long to pass a consumer to its next reader.
const TAKEOVER: Duration = Duration::from_secs(90);

impl<B: SourceBroker> Setup<B> {
    fn consumer(&self) -> String {
        unique(&format!("{}.c", self.prefix))
    }

    async fn declare(&self) -> SourceSpec {
        let spec = SourceSpec {
            name: self.consumer(),
            subjects: vec![self.subject()],
            start: StartAt::Beginning,
            ordered: true,
            ..SourceSpec::default()
        };
        self.broker.declare(&spec).await.expect("declared");
        spec
    }

    async fn open(&self, spec: &SourceSpec) -> Box<dyn Source> {
        self.broker.open(spec).await.expect("a source")
    }

    /// Publishes messages of one ordering key.
    async fn publish_numbers(&self, numbers: Range<usize>) {
        let publisher = self.broker.publisher().await.expect("a publisher");
        for number in numbers {
            let mut message = self.message(&number.to_string());
            message.headers.append(ORDERING_KEY, "key");
            publisher.publish(message).await.expect("published");
        }
    }

    async fn await_backlog(&self, spec: &SourceSpec, expected: u64) {
        let began = Instant::now();
        loop {
            let backlog = self.broker.backlog(spec).await.expect("a backlog");
            if backlog.pending == expected {
                return;
            }
            assert!(began.elapsed() < TAKEOVER, "{backlog:?}, not {expected}");
            sleep(Duration::from_millis(50)).await;
        }
    }
}

async fn receive(source: &mut Box<dyn Source>, max: usize) -> Vec<WireMessage> {
    let received = timeout(TAKEOVER, source.receive(max)).await;
    let messages = received.expect("a message in time").expect("a message");
    assert!(messages.len() <= max, "{} of {max}", messages.len());
    messages
}

fn number(message: &WireMessage) -> usize {
    let text = String::from_utf8_lossy(&message.payload);
    text.parse().expect("a number")
}

/// Asserts that the source's next messages have these numbers, in this order.
async fn expect(source: &mut Box<dyn Source>, numbers: Range<usize>) {
    let mut seen = Vec::new();
    while seen.len() < numbers.len() {
        let max = (numbers.len() - seen.len()).min(7);
        seen.extend(receive(source, max).await.iter().map(number));
    }
    assert_eq!(seen, numbers.collect::<Vec<_>>());
}

/// Subject, payload and headers arrive as they were published, also repeated headers and encoded attributes.
pub async fn a_message_arrives_unchanged<B: SourceBroker>(setup: Setup<B>) {
    let spec = setup.declare().await;
    let mut sent = setup.message("");
    sent.payload = (0..=u8::MAX).collect();
    sent.headers.append(ORDERING_KEY, "a%20%22b%22%25");
    let publisher = setup.broker.publisher().await.expect("a publisher");
    publisher.publish(sent.clone()).await.expect("published");
    let got = receive(&mut setup.open(&spec).await, 1).await.remove(0);
    assert_eq!((&got.subject, &got.payload), (&sent.subject, &sent.payload));
    assert_eq!(headers(&got), headers(&sent));
}

/// After a close or a drop, the unacknowledged messages come again in their order, and the acknowledged ones do not.
/// `ack` must not acknowledge messages that the source has fetched ahead and `receive` has not returned.
pub async fn only_unacknowledged_messages_come_again<B: SourceBroker>(setup: Setup<B>) {
    let spec = setup.declare().await;
    setup.publish_numbers(0..100).await;
    let mut source = setup.open(&spec).await;
    source.ack().await.expect("nothing to acknowledge");
    expect(&mut source, 0..10).await;
    source.ack().await.expect("acknowledged");
    source.ack().await.expect("nothing to acknowledge");
    expect(&mut source, 10..60).await;
    source.close().await;

    let mut source = setup.open(&spec).await;
    expect(&mut source, 10..80).await;
    drop(source);

    setup.publish_numbers(100..110).await;
    expect(&mut setup.open(&spec).await, 10..110).await;
}

/// Dropping `receive` at any moment loses nothing.
pub async fn a_dropped_receive_loses_nothing<B: SourceBroker>(setup: Setup<B>) {
    let spec = setup.declare().await;
    let mut source = setup.open(&spec).await;
    let receiving = async {
        let mut seen = Vec::new();
        let mut last = Instant::now();
        while seen.last() != Some(&99) && last.elapsed() < TAKEOVER {
            let limit = Duration::from_micros(fastrand::u64(1..2_000));
            if let Ok(messages) = timeout(limit, source.receive(5)).await {
                seen.extend(messages.expect("messages").iter().map(number));
                last = Instant::now();
            }
        }
        seen
    };
    let (seen, ()) = tokio::join!(receiving, setup.publish_numbers(0..100));
    assert_eq!(seen, (0..100).collect::<Vec<_>>());
}

/// A second source gets the unacknowledged messages of the first source before any later message. This case occurs when
/// a frozen process still has its source open.
pub async fn a_second_source_keeps_the_order<B: SourceBroker>(setup: Setup<B>) {
    let spec = setup.declare().await;
    setup.publish_numbers(0..50).await;
    let mut frozen = setup.open(&spec).await;
    expect(&mut frozen, 0..50).await;
    let mut second = setup.open(&spec).await;
    setup.publish_numbers(50..60).await;
    let end_frozen = async {
        sleep(MOMENT).await;
        drop(frozen);
    };
    tokio::join!(expect(&mut second, 0..60), end_frozen);
}

/// Each consumer gets all messages of its subjects, and no others. A second `declare` changes nothing.
pub async fn each_consumer_gets_its_subjects<B: SourceBroker>(setup: Setup<B>) {
    let billing = setup.declare().await;
    let shipping = setup.declare().await;
    let cancelled = SourceSpec {
        name: setup.consumer(),
        subjects: vec![format!("{}.orders.cancelled", setup.prefix)],
        ..billing.clone()
    };
    setup.broker.declare(&cancelled).await.expect("declared");
    let mut other = setup.message("7");
    other.subject.clone_from(&cancelled.subjects[0]);
    let publisher = setup.broker.publisher().await.expect("a publisher");
    publisher.publish(other).await.expect("published");
    setup.publish_numbers(0..3).await;
    let read = async |spec, numbers| {
        setup.broker.declare(spec).await.expect("declared again");
        let mut source = setup.open(spec).await;
        expect(&mut source, numbers).await;
        source.ack().await.expect("acknowledged");
    };
    read(&billing, 0..3).await;
    tokio::join!(read(&shipping, 0..3), read(&cancelled, 7..8));
}

/// The backlog counts the messages that wait. An unknown consumer has none.
pub async fn the_backlog_is_known<B: SourceBroker>(setup: Setup<B>) {
    let unknown = SourceSpec {
        name: setup.consumer(),
        ..setup.declare().await
    };
    let backlog = setup.broker.backlog(&unknown).await.expect("a backlog");
    assert_eq!(backlog.pending, 0);
    let spec = setup.declare().await;
    setup.publish_numbers(0..5).await;
    setup.await_backlog(&spec, 5).await;
    let mut source = setup.open(&spec).await;
    expect(&mut source, 0..5).await;
    source.ack().await.expect("acknowledged");
    source.close().await;
    setup.await_backlog(&spec, 0).await;
}
