//! The rules for dead letters.

use std::time::{Duration, SystemTime};

use super::{ACK_WAIT, MOMENT, Setup, headers, nothing, one, text, unique};
use crate::broker::{Broker, DeadLetter, DeadReason, Delivered, DeliveryHandle, Subscription};

impl<B: Broker> Setup<B> {
    async fn replays(&self, name: &str) -> B::Subscription {
        let spec = self.spec(name);
        self.broker
            .subscribe_replays(&spec)
            .await
            .expect("subscribe to replays")
    }

    /// A letter about a message that `consumer` gave up.
    async fn give_up(&self, consumer: &str, text: &str) -> DeadLetter {
        let mut subscription = self.subscribe(consumer).await;
        self.publish(&[text]).await;
        loop {
            let delivered = one(&mut subscription).await;
            let found = delivered.message.payload == text;
            let letter = letter(consumer, &delivered);
            if found {
                self.broker.dead_letter(&letter).await.expect("stored");
                delivered
                    .handle
                    .terminate("given up")
                    .await
                    .expect("terminated");
                subscription.close().await;
                return letter;
            }
            delivered.handle.ack().await.expect("acknowledged");
        }
    }

    async fn letters(&self, consumer: Option<&str>) -> Vec<(u64, DeadLetter)> {
        let letters = self.broker.dead_letters(consumer, 0, 100).await;
        letters.expect("dead letters")
    }
}

fn letter<H>(consumer: &str, delivered: &Delivered<H>) -> DeadLetter {
    let at = SystemTime::UNIX_EPOCH + Duration::from_nanos(1_700_000_000_123_456_000);
    DeadLetter {
        consumer: consumer.to_owned(),
        origin: delivered.origin.clone(),
        message: delivered.message.clone(),
        reason: DeadReason::OutOfAttempts,
        error: "the card was declined".to_owned(),
        first_error: Some("the bank was unavailable".to_owned()),
        attempts: 5,
        deliveries: delivered.deliveries,
        replays: delivered.replay.unwrap_or_default(),
        first_failed_at: Some(at),
        dead_at: at + Duration::from_secs(60),
    }
}

/// A letter with its headers in a known order, since brokers need not keep that of names.
fn sorted(mut letter: DeadLetter) -> DeadLetter {
    letter.message.headers = headers(&letter.message).into_iter().collect();
    letter
}

/// The inbox keeps what is younger than the first message that is not settled: delivered or not, replayed or not.
pub async fn the_oldest_unsettled_message_is_known<B: Broker>(setup: Setup<B>) {
    let name = unique("c");
    let letter = setup.give_up(&name, "dead").await;
    let spec = setup.spec(&name);
    let (mut messages, mut replays) = (setup.subscribe(&name).await, setup.replays(&name).await);
    let age = async || {
        let age = setup.broker.oldest_unsettled(&spec).await;
        age.expect("an age")
    };
    assert_eq!(age().await, None);
    setup.publish(&["a"]).await;
    tokio::time::sleep(MOMENT).await;
    setup.publish(&["b"]).await;
    assert!(age().await.expect("it waits") >= MOMENT);
    let (first, second) = (one(&mut messages).await, one(&mut messages).await);
    second.handle.ack().await.expect("acknowledged");
    assert!(age().await.expect("it is delivered") >= MOMENT);
    first.handle.ack().await.expect("acknowledged");
    assert_eq!(age().await, None);

    let letters = setup.letters(Some(&letter.consumer)).await;
    assert!(setup.broker.replay(letters[0].0).await.expect("replayed"));
    assert!(age().await.is_some());
    let replay = one(&mut replays).await;
    assert!(age().await.is_some());
    replay.handle.ack().await.expect("acknowledged");
    assert_eq!(age().await, None);
}

/// Two operators replay one letter at the same moment: one of them does it, and the other is told so.
pub async fn two_replays_at_once_are_one<B: Broker>(setup: Setup<B>) {
    let consumer = unique("c");
    let mut replays = setup.replays(&consumer).await;
    for round in 0..20 {
        setup.give_up(&consumer, &round.to_string()).await;
        let number = setup.letters(None).await[0].0;
        let handle = async {
            let delivered = one(&mut replays).await;
            delivered.handle.ack().await.expect("acknowledged");
        };
        let replay = async || setup.broker.replay(number).await.expect("replayed");
        let (one, two, three, ()) = tokio::join!(replay(), replay(), replay(), handle);
        let done = [one, two, three].iter().filter(|done| **done).count();
        assert_eq!(done, 1, "round {round}");
    }
}

/// A dead letter keeps everything; storing it again changes nothing.
pub async fn a_dead_letter_is_stored_once_and_complete<B: Broker>(setup: Setup<B>) {
    let consumer = unique("c");
    let letter = setup.give_up(&consumer, "poison").await;
    for _ in 0..3 {
        setup
            .broker
            .dead_letter(&letter)
            .await
            .expect("stored again");
    }
    assert_eq!(setup.broker.dead_letter_count().await.expect("a count"), 1);
    let letters = setup.letters(None).await;
    assert_eq!(letters.len(), 1);
    let (number, found) = letters.into_iter().next().expect("a letter");
    let shown = setup.broker.dead_letter_by_number(number).await;
    assert_eq!(shown.expect("a letter").as_ref(), Some(&found));
    assert_eq!(sorted(found), sorted(letter));
}

/// Numbers that no letter has are no error.
pub async fn an_unknown_number_is_no_letter<B: Broker>(setup: Setup<B>) {
    assert_eq!(setup.letters(None).await, []);
    for number in [0, 1, 4_711, u64::MAX] {
        assert_eq!(
            setup
                .broker
                .dead_letter_by_number(number)
                .await
                .expect("no error"),
            None
        );
        assert!(!setup.broker.replay(number).await.expect("no error"));
        assert!(!setup.broker.discard(number).await.expect("no error"));
    }
    assert_eq!(setup.broker.dead_letter_count().await.expect("a count"), 0);
}

/// Two consumers that give up one message leave two letters, which are replayed apart.
pub async fn letters_of_two_consumers_are_apart<B: Broker>(setup: Setup<B>) {
    let (billing, shipping) = (unique("billing"), unique("shipping"));
    let (mut first, mut second) = (
        setup.subscribe(&billing).await,
        setup.subscribe(&shipping).await,
    );
    setup.publish(&["poison"]).await;
    for (name, subscription) in [(&billing, &mut first), (&shipping, &mut second)] {
        let delivered = one(subscription).await;
        let letter = letter(name, &delivered);
        setup.broker.dead_letter(&letter).await.expect("stored");
        delivered
            .handle
            .terminate("given up")
            .await
            .expect("terminated");
    }
    assert_eq!(setup.broker.dead_letter_count().await.expect("a count"), 2);
    let of_billing = setup.letters(Some(&billing)).await;
    assert_eq!(of_billing.len(), 1);
    assert_eq!(of_billing[0].1.consumer, billing);

    let (mut replayed, mut others) = (
        setup.replays(&billing).await,
        setup.replays(&shipping).await,
    );
    assert!(
        setup
            .broker
            .replay(of_billing[0].0)
            .await
            .expect("replayed")
    );
    assert_eq!(text(&one(&mut replayed).await), "poison");
    nothing(&mut others, MOMENT).await;
    nothing(&mut second, MOMENT).await;
    nothing(&mut first, MOMENT).await;
    assert_eq!(setup.letters(None).await.len(), 1);
}

/// A replayed letter comes as the original, says so, and is gone from the queue.
pub async fn a_replay_brings_the_original_back<B: Broker>(setup: Setup<B>) {
    let consumer = unique("c");
    let letter = setup.give_up(&consumer, "poison").await;
    let number = setup.letters(None).await[0].0;
    assert!(setup.broker.replay(number).await.expect("replayed"));
    assert!(
        !setup
            .broker
            .replay(number)
            .await
            .expect("no letter any more")
    );
    assert_eq!(setup.broker.dead_letter_count().await.expect("a count"), 0);
    assert_eq!(setup.letters(None).await, []);

    let mut replays = setup.replays(&consumer).await;
    let delivered = one(&mut replays).await;
    assert_eq!(delivered.origin, letter.origin);
    assert_eq!((delivered.replay, delivered.deliveries), (Some(1), 1));
    assert_eq!(delivered.message.id, letter.message.id);
    assert_eq!(delivered.message.subject, letter.message.subject);
    assert_eq!(delivered.message.payload, letter.message.payload);
    assert_eq!(headers(&delivered.message), headers(&letter.message));
    delivered.handle.ack().await.expect("acknowledged");
    nothing(&mut replays, ACK_WAIT + MOMENT).await;
}

/// A replay that dies again is a letter again, and counts its replays.
pub async fn a_replay_can_die_again<B: Broker>(setup: Setup<B>) {
    let consumer = unique("c");
    setup.give_up(&consumer, "poison").await;
    let mut replays = setup.replays(&consumer).await;
    for round in 1..=3 {
        let number = setup.letters(None).await[0].0;
        assert!(setup.broker.replay(number).await.expect("replayed"));
        let delivered = one(&mut replays).await;
        assert_eq!(delivered.replay, Some(round));
        let letter = letter(&consumer, &delivered);
        setup.broker.dead_letter(&letter).await.expect("stored");
        delivered
            .handle
            .terminate("given up again")
            .await
            .expect("terminated");
        let letters = setup.letters(None).await;
        assert_eq!(letters.len(), 1);
        assert_eq!(letters[0].1.replays, round);
    }
    nothing(&mut replays, MOMENT).await;
}

/// A replay that gets a negative acknowledgement comes again.
pub async fn a_replay_is_redelivered_like_any_message<B: Broker>(setup: Setup<B>) {
    let consumer = unique("c");
    setup.give_up(&consumer, "poison").await;
    let number = setup.letters(None).await[0].0;
    assert!(setup.broker.replay(number).await.expect("replayed"));
    let mut replays = setup.replays(&consumer).await;
    let first = one(&mut replays).await;
    first.handle.nak(Duration::ZERO).await.expect("nak");
    let second = one(&mut replays).await;
    assert_eq!((second.deliveries, second.replay), (2, Some(1)));
    assert_eq!(first.message, second.message);
}

/// A discarded letter is gone.
pub async fn a_discarded_letter_is_gone<B: Broker>(setup: Setup<B>) {
    let consumer = unique("c");
    setup.give_up(&consumer, "poison").await;
    let number = setup.letters(None).await[0].0;
    assert!(setup.broker.discard(number).await.expect("discarded"));
    assert!(
        !setup
            .broker
            .discard(number)
            .await
            .expect("no letter any more")
    );
    assert_eq!(setup.broker.dead_letter_count().await.expect("a count"), 0);
    let mut replays = setup.replays(&consumer).await;
    nothing(&mut replays, MOMENT).await;
}

/// Letters are listed oldest first, in pages.
pub async fn letters_are_listed_in_pages<B: Broker>(setup: Setup<B>) {
    let consumer = unique("c");
    for text in ["a", "b", "c", "d", "e"] {
        setup.give_up(&consumer, text).await;
    }
    let mut texts = Vec::new();
    let mut after = 0;
    loop {
        let page = setup.broker.dead_letters(Some(&consumer), after, 2).await;
        let page = page.expect("a page");
        assert!(page.len() <= 2);
        let Some((last, _)) = page.last() else { break };
        assert!(*last > after);
        after = *last;
        texts.extend(page.into_iter().map(|(_, letter)| letter.message.payload));
    }
    assert_eq!(texts, ["a", "b", "c", "d", "e"]);
    let nobody = setup.letters(Some("nobody")).await;
    assert_eq!(nobody, []);
}
