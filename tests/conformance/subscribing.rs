//! The rules for a subscription.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use outbox_core::broker::{ConsumerSpec, History, PublishingBroker, StartAt};
use outbox_tests::unique;

use super::fixture::{ACK_WAIT, Fixture, MOMENT, SOON, headers, nothing, one, some, text};

/// Published messages arrive unchanged and in order, as their first delivery.
pub(crate) async fn messages_arrive_unchanged_and_in_order(setup: Fixture) {
    let mut subscription = setup.subscribe(&unique("c")).await;
    let publisher = setup.broker.publisher().await.expect("a publisher");
    for number in 0..20 {
        let sent = setup.message(&number.to_string());
        let receipt = publisher.publish(sent.clone()).await.expect("published");
        let got = one(&mut subscription).await;
        assert_eq!(got.message.subject, sent.subject);
        assert_eq!(got.message.payload, sent.payload);
        assert_eq!(got.message.id, sent.id);
        assert_eq!(headers(&got.message), headers(&sent));
        assert_eq!((got.deliveries, got.replay), (1, None));
        assert_eq!(
            (got.origin.stream.as_str(), got.origin.sequence),
            (&*receipt.stream, receipt.sequence)
        );
        let age = got.origin.stored_at.elapsed().expect("in the past");
        assert!(age < Duration::from_secs(60), "{age:?}");
        got.handle.ack().await.expect("acknowledged");
    }
}

/// A settled message does not come again; the server has confirmed it when `ack` returns.
pub(crate) async fn acknowledged_and_terminated_messages_do_not_return(setup: Fixture) {
    let name = unique("c");
    let mut subscription = setup.subscribe(&name).await;
    setup.publish(&["a", "b"]).await;
    one(&mut subscription)
        .await
        .handle
        .ack()
        .await
        .expect("acknowledged");
    let second = one(&mut subscription).await;
    second
        .handle
        .terminate("it is\nof no use")
        .await
        .expect("terminated");
    let pending = subscription.pending().await.expect("pending");
    assert_eq!((pending.pending, pending.ack_pending), (0, 0));
    nothing(&mut subscription, ACK_WAIT + MOMENT).await;
}

/// A message without any sign comes again after the ack wait, counted once more.
pub(crate) async fn an_unsettled_message_returns_after_the_ack_wait(setup: Fixture) {
    let mut subscription = setup.subscribe(&unique("c")).await;
    setup.publish(&["a"]).await;
    let start = Instant::now();
    let first = one(&mut subscription).await;
    let second = one(&mut subscription).await;
    assert!(start.elapsed() > ACK_WAIT - MOMENT, "{:?}", start.elapsed());
    assert_eq!((first.deliveries, second.deliveries), (1, 2));
    assert_eq!(first.origin, second.origin);
}

/// A sign of progress starts the ack wait anew.
pub(crate) async fn progress_extends_the_ack_wait(setup: Fixture) {
    let name = unique("c");
    let mut subscription = setup.subscribe(&name).await;
    setup.publish(&["a"]).await;
    let held = one(&mut subscription).await;
    for _ in 0..16 {
        nothing(&mut subscription, ACK_WAIT / 8).await;
        held.handle.in_progress().await.expect("sent");
    }
    held.handle.ack().await.expect("acknowledged");
    nothing(&mut subscription, ACK_WAIT + MOMENT).await;
}

/// A message that gets a negative acknowledgement returns at once, or after the delay and not before.
pub(crate) async fn a_message_is_handed_back_with_its_delay(setup: Fixture) {
    let mut without_expiry = setup.subscribe_without_expiry(&unique("c")).await;
    let mut subscription = setup.subscribe(&unique("c")).await;
    setup.publish(&["a"]).await;

    // A delay may be longer than the ack wait.
    let delay = ACK_WAIT + Duration::from_secs(1);
    let first = one(&mut subscription).await;
    let start = Instant::now();
    first.handle.nak(delay).await.expect("nak");
    assert_eq!(one(&mut subscription).await.deliveries, 2);
    assert!(start.elapsed() > delay - MOMENT, "{:?}", start.elapsed());

    // Only the negative acknowledgement can bring this message back in time.
    let first = one(&mut without_expiry).await;
    first.handle.nak(Duration::ZERO).await.expect("nak");
    assert_eq!(one(&mut without_expiry).await.deliveries, 2);
}

/// A delayed message holds up no other.
pub(crate) async fn a_delayed_message_blocks_nothing(setup: Fixture) {
    let mut subscription = setup.subscribe_without_expiry(&unique("c")).await;
    setup.publish(&["bad", "good"]).await;
    let bad = one(&mut subscription).await;
    bad.handle.nak(Duration::from_secs(60)).await.expect("nak");
    assert_eq!(text(&one(&mut subscription).await), "good");
}

/// Never more than asked for, and all in the end.
pub(crate) async fn demand_is_never_exceeded(setup: Fixture) {
    let mut subscription = setup.subscribe_without_expiry(&unique("c")).await;
    let texts: Vec<String> = (0..60).map(|number| number.to_string()).collect();
    setup
        .publish(&texts.iter().map(String::as_str).collect::<Vec<_>>())
        .await;
    let mut seen = Vec::new();
    for demand in (1..=7).cycle() {
        let pulled = some(&mut subscription, demand).await;
        assert!(
            (1..=demand).contains(&pulled.len()),
            "{} of {demand}",
            pulled.len()
        );
        for delivered in pulled {
            seen.push(text(&delivered).to_owned());
            delivered.handle.ack().await.expect("acknowledged");
        }
        if seen.len() >= texts.len() {
            break;
        }
    }
    assert_eq!(seen, texts);
}

/// Messages that one process has not asked for stay free for another.
pub(crate) async fn nothing_is_fetched_ahead(setup: Fixture) {
    let name = unique("c");
    let (mut first, mut second) = (setup.subscribe(&name).await, setup.subscribe(&name).await);
    setup
        .publish(&["0", "1", "2", "3", "4", "5", "6", "7", "8", "9"])
        .await;
    let mut held = Vec::new();
    while held.len() < 2 {
        held.extend(some(&mut first, 2 - held.len()).await);
    }
    let mut rest = 0;
    while rest < 8 {
        for delivered in some(&mut second, 8).await {
            assert_eq!(delivered.deliveries, 1);
            delivered.handle.ack().await.expect("acknowledged");
            rest += 1;
        }
    }
}

/// Dropping a `pull` at any moment loses nothing.
pub(crate) async fn a_dropped_pull_loses_nothing(setup: Fixture) {
    let mut subscription = setup.subscribe_without_expiry(&unique("c")).await;
    let texts: Vec<String> = (0..200).map(|number| number.to_string()).collect();
    let publishing = {
        let setup = setup.clone();
        let texts = texts.clone();
        tokio::spawn(async move {
            setup
                .publish(&texts.iter().map(String::as_str).collect::<Vec<_>>())
                .await
        })
    };
    let mut seen = BTreeSet::new();
    let mut settling = Vec::new();
    let mut last_delivery = Instant::now();
    while seen.len() < texts.len() && last_delivery.elapsed() < SOON {
        let limit = Duration::from_micros(fastrand::u64(1..2_000));
        if let Ok(pulled) = tokio::time::timeout(limit, subscription.pull(5)).await {
            for delivered in pulled.expect("a delivery") {
                assert_eq!(delivered.deliveries, 1, "{} came again", text(&delivered));
                seen.insert(text(&delivered).to_owned());
                last_delivery = Instant::now();
                settling.push(tokio::spawn(async move { delivered.handle.ack().await }));
            }
        }
    }
    assert_eq!(seen.len(), texts.len());
    for settled in settling {
        settled.await.expect("no panic").expect("acknowledged");
    }
    publishing.await.expect("published");
}

/// Each consumer gets every message; subscriptions of one consumer share them.
pub(crate) async fn consumers_are_independent(setup: Fixture) {
    let (billing, shipping) = (unique("billing"), unique("shipping"));
    let mut first = setup.subscribe_without_expiry(&billing).await;
    let mut second = setup.subscribe_without_expiry(&billing).await;
    let mut other = setup.subscribe_without_expiry(&shipping).await;
    setup.publish(&["a", "b"]).await;
    let shared = [one(&mut first).await, one(&mut second).await];
    let shared: BTreeSet<_> = shared.iter().map(text).collect();
    assert_eq!(shared, BTreeSet::from(["a", "b"]));
    assert_eq!(text(&one(&mut other).await), "a");
    assert_eq!(text(&one(&mut other).await), "b");
}

/// A consumer that did not exist yet gets what was published before, unless it says otherwise.
pub(crate) async fn a_new_consumer_starts_where_it_says(setup: Fixture) {
    setup.publish(&["before"]).await;
    let mut beginning = setup.subscribe(&unique("c")).await;
    let spec = ConsumerSpec {
        start: StartAt::Now,
        history: History::Empty,
        ..setup.spec(&unique("c"))
    };
    let mut now = setup.subscribe_with(&spec).await.expect("subscribe");
    setup.publish(&["after"]).await;
    assert_eq!(text(&one(&mut beginning).await), "before");
    assert_eq!(text(&one(&mut now).await), "after");
    // Opened again, it goes on where it was.
    drop(now);
    let mut now = setup.subscribe_with(&spec).await.expect("subscribe");
    setup.publish(&["later"]).await;
    loop {
        match text(&one(&mut now).await) {
            "later" => break,
            other => assert_eq!(other, "after"),
        }
    }
}

/// A consumer gets the messages of its subjects only.
pub(crate) async fn other_subjects_are_not_delivered(setup: Fixture) {
    let mut subscription = setup.subscribe(&unique("c")).await;
    let publisher = setup.broker.publisher().await.expect("a publisher");
    let mut other = setup.message("other");
    other.subject = format!("{}.orders.cancelled", setup.prefix);
    publisher.publish(other).await.expect("published");
    setup.publish(&["mine"]).await;
    assert_eq!(text(&one(&mut subscription).await), "mine");
}

/// The backlog is known.
pub(crate) async fn pending_counts_waiting_and_unsettled(setup: Fixture) {
    let mut subscription = setup.subscribe(&unique("c")).await;
    setup.publish(&["a", "b", "c"]).await;
    let _held = one(&mut subscription).await;
    let pending = subscription.pending().await.expect("pending");
    assert_eq!((pending.pending, pending.ack_pending), (2, 1));
}

/// Closing releases the messages that have arrived and were not returned, so that others get it at once.
pub(crate) async fn closing_hands_back(setup: Fixture) {
    let name = unique("c");
    let mut first = setup.subscribe_without_expiry(&name).await;
    // Asks for five, and is not there when they come.
    assert!(
        tokio::time::timeout(Duration::from_millis(100), first.pull(5))
            .await
            .is_err()
    );
    setup
        .publish(&["0", "1", "2", "3", "4", "5", "6", "7"])
        .await;
    let back = first.close().await;
    for delivered in &back {
        delivered.handle.nak(Duration::ZERO).await.expect("nak");
    }
    let mut second = setup.subscribe_without_expiry(&name).await;
    let mut seen = BTreeSet::new();
    while seen.len() < 8 {
        for delivered in some(&mut second, 8).await {
            seen.insert(text(&delivered).to_owned());
            delivered.handle.ack().await.expect("acknowledged");
        }
    }
}

/// A clone is the same broker, usable from another task at the same time.
pub(crate) async fn clones_share_everything(setup: Fixture) {
    let consumer = unique("c");
    let mut subscription = setup.subscribe(&consumer).await;
    let clone = setup.clone();
    tokio::spawn(async move { clone.publish(&["a"]).await })
        .await
        .expect("published");
    assert_eq!(text(&one(&mut subscription).await), "a");
}

/// A pull with an end returns what is there by then. What comes later goes to others, and not to a request that
/// nobody waits for.
pub(crate) async fn a_pull_with_an_end_leaves_nothing_open(setup: Fixture) {
    let name = unique("c");
    let mut busy = setup.subscribe(&name).await;
    setup.publish(&["a", "b"]).await;
    let mut seen = Vec::new();
    let end = Instant::now() + MOMENT;
    loop {
        let left = end.saturating_duration_since(Instant::now());
        let pulled = busy.pull_within(10, left).await.expect("deliveries");
        if pulled.is_empty() {
            break;
        }
        seen.extend(pulled);
    }
    assert_eq!(seen.iter().map(text).collect::<Vec<_>>(), ["a", "b"]);
    assert!(Instant::now() >= end, "it waits for more");
    setup.publish(&["c", "d", "e"]).await;
    let mut idle = setup.subscribe(&name).await;
    let mut others = Vec::new();
    while others.len() < 3 {
        others.extend(some(&mut idle, 10).await);
    }
    assert!(others.iter().all(|delivered| delivered.deliveries == 1));
    for delivered in seen.iter().chain(&others) {
        delivered.handle.ack().await.expect("acknowledged");
    }
    // The first can go on.
    assert_eq!(idle.close().await.len(), 0);
    setup.publish(&["f"]).await;
    assert_eq!(text(&one(&mut busy).await), "f");
}

/// Deliveries keep their handles usable after the subscription is gone.
pub(crate) async fn handles_outlive_their_subscription(setup: Fixture) {
    let name = unique("c");
    let mut subscription = setup.subscribe(&name).await;
    setup.publish(&["a", "b"]).await;
    let held = vec![one(&mut subscription).await, one(&mut subscription).await];
    assert_eq!(subscription.close().await.len(), 0);
    for delivered in &held {
        delivered.handle.ack().await.expect("acknowledged");
    }
    let mut again = setup.subscribe(&name).await;
    nothing(&mut again, ACK_WAIT + MOMENT).await;
}
