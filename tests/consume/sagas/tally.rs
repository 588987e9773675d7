//! A saga that adds numbers, for the tests of single rules.

use std::time::Duration;

use outbox::{
    Bus, Consumer, Context, HandlerError, IntegrationEvent, Running, handler, handlers,
    saga::{MaybeEnded, NewSaga, Saga, SagaState},
    testing::Test,
};
use outbox_tests::{TestDatabase, eventually};
use sea_orm::DatabaseTransaction;
use serde::{Deserialize, Serialize};

use crate::support::shop::DEADLINE;

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize, SagaState)]
#[saga(name = "tally")]
pub(crate) struct Tally {
    pub(crate) sum: i64,
    pub(crate) note: String,
    /// The labels of the reminders that have arrived.
    pub(crate) reminders: Vec<String>,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.tallies.opened", key = key)]
pub(crate) struct Opened {
    pub(crate) key: String,
    pub(crate) note: String,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.tallies.changed", key = key)]
pub(crate) struct Changed {
    pub(crate) key: String,
    pub(crate) change: Change,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Change {
    Add(i64),
    /// Adds, and then fails.
    AddAndReject(i64),
    Remind(String, Duration),
    CancelReminder,
    Close,
}

/// A deadline. Its key is not that of its saga, because a deadline does not need the key.
#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.tallies.reminder", key = label)]
pub(crate) struct Reminder {
    pub(crate) label: String,
}

/// A handler takes this event also after the end.
#[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.tallies.inspected", key = key)]
pub(crate) struct Inspected {
    pub(crate) key: String,
}

/// Says what a handler has seen.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.tallies.seen")]
pub(crate) struct Seen(pub(crate) String);

pub(crate) fn opened(key: &str) -> Opened {
    Opened {
        key: key.to_owned(),
        note: "a secret".to_owned(),
    }
}

pub(crate) fn changed(key: &str, change: Change) -> Changed {
    let key = key.to_owned();
    Changed { key, change }
}

pub(crate) fn tallies() -> Consumer {
    handlers![open, change, remind, inspect]
}

#[handler(consumer = "tallies")]
pub(super) async fn open(
    event: Opened,
    tally: NewSaga<Tally>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    if event.note != "nothing" {
        cx.publish(tx, &Seen(format!("start of {}", tally.key())))
            .await?;
        tally.start(Tally {
            note: event.note,
            ..Tally::default()
        });
    }
    Ok(())
}

#[handler(consumer = "tallies", max_wait = Duration::from_mins(5))]
pub(super) async fn change(event: Changed, mut tally: Saga<Tally>) -> Result<(), HandlerError> {
    match event.change {
        Change::Add(number) => {
            let sum = tally.sum;
            // Without the lock, another handler would read the same sum meanwhile.
            tokio::time::sleep(Duration::from_millis(2)).await;
            tally.sum = sum + number;
        }
        Change::AddAndReject(number) => {
            tally.sum += number;
            tally.complete();
            return Err(HandlerError::reject("on purpose"));
        }
        Change::Remind(label, delay) => tally.set_deadline(delay, Reminder { label }),
        Change::CancelReminder => tally.cancel_deadline::<Reminder>(),
        Change::Close => tally.complete(),
    }
    Ok(())
}

#[handler(consumer = "tallies")]
pub(super) async fn remind(event: Reminder, mut tally: Saga<Tally>) -> Result<(), HandlerError> {
    tally.reminders.push(event.label);
    Ok(())
}

#[handler(consumer = "tallies")]
async fn inspect(
    _: Inspected,
    tally: MaybeEnded<Tally>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    let text = match tally {
        MaybeEnded::Open(tally) => format!("open with {}", tally.sum),
        MaybeEnded::Ended(tally) => format!("ended with {}", tally.sum),
        MaybeEnded::Late => "late".to_owned(),
    };
    cx.publish(tx, &Seen(text)).await?;
    Ok(())
}

pub(crate) async fn publish(bus: &Bus, event: &impl IntegrationEvent) {
    let tx = bus.begin().await.unwrap();
    bus.publish(&tx, event).await.unwrap();
    tx.commit().await.unwrap();
}

pub(crate) async fn tally(bus: &Bus, key: &str) -> Option<Tally> {
    let snapshot = bus.saga::<Tally>(key).await.unwrap();
    snapshot.map(|snapshot| snapshot.state)
}

pub(crate) async fn await_sum(bus: &Bus, key: &str, sum: i64) {
    eventually("the sum", DEADLINE, async || match tally(bus, key).await {
        Some(tally) if tally.sum == sum => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
}

/// A service with the test kit's clock.
pub(super) struct Desk {
    pub(super) test: Test,
    running: Running,
}

impl Desk {
    pub(super) async fn open(
        db: &TestDatabase,
        consumers: impl IntoIterator<Item = Consumer>,
    ) -> Self {
        Self::start(Test::new(db.connection.clone()).await.unwrap(), consumers).await
    }

    pub(super) async fn start(test: Test, consumers: impl IntoIterator<Item = Consumer>) -> Self {
        let runtime = consumers
            .into_iter()
            .fold(test.bus().runtime(), outbox::Runtime::consumer);
        let running = runtime.start().await.unwrap();
        Self { test, running }
    }

    /// Replaces the running build.
    pub(super) async fn deploy(self, consumers: impl IntoIterator<Item = Consumer>) -> Self {
        Self::start(self.stop().await, consumers).await
    }

    pub(super) async fn stop(self) -> Test {
        self.running.stop().await.unwrap();
        self.test
    }

    /// Publishes an event, and waits for its consequences, without moving the clock.
    pub(super) async fn send(&self, event: &impl IntegrationEvent) {
        publish(self.test.bus(), event).await;
        self.test.settle_within(Duration::ZERO).await.unwrap();
    }

    pub(super) async fn tally(&self, key: &str) -> Tally {
        tally(self.test.bus(), key).await.unwrap()
    }

    pub(super) async fn seen(&self) -> Vec<String> {
        let seen = self.test.published::<Seen>().await.unwrap();
        seen.into_iter().map(|Seen(text)| text).collect()
    }

    /// Asserts that there is one dead letter per text, whose error contains that text.
    pub(super) async fn assert_dead(&self, errors: &[&str]) {
        let letters = self.test.dead_letters().await.unwrap();
        let is_as_expected = letters
            .iter()
            .zip(errors)
            .all(|(letter, text)| letter.error.contains(text));
        assert!(
            is_as_expected && letters.len() == errors.len(),
            "{letters:#?}"
        );
    }
}
