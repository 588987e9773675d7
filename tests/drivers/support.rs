//! The events and the tables of these tests.

use outbox::{Bus, Consumer, IntegrationEvent, Running, Runtime, testing::Test};
use outbox_tests::TestDatabase;
use sea_orm::{ConnectionTrait, DatabaseConnection};
use serde::{Deserialize, Serialize};

use crate::support::shop::numbers;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.placed", key = number)]
pub(super) struct Placed {
    pub(super) number: i64,
}

#[derive(Debug, PartialEq, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.shipped")]
pub(super) struct Shipped(pub(super) i64);

pub(super) const CREATE_EFFECTS: &str = "CREATE TABLE effects (number BIGINT NOT NULL)";

/// Returns the INSERT of one effect.
pub(super) fn effect(number: i64) -> sqlx::AssertSqlSafe<String> {
    sqlx::AssertSqlSafe(format!("INSERT INTO effects VALUES ({number})"))
}

pub(super) async fn effects(db: &DatabaseConnection) -> Vec<i64> {
    numbers(db, "SELECT number FROM effects ORDER BY number").await
}

pub(super) async fn open(db: &TestDatabase) -> Test {
    db.connection
        .execute_unprepared(CREATE_EFFECTS)
        .await
        .unwrap();
    Test::new(db.connection.clone()).await.unwrap()
}

pub(super) async fn start(test: &Test, consumers: impl IntoIterator<Item = Consumer>) -> Running {
    let runtime = test.bus().runtime().state(test.bus().clone());
    consumers
        .into_iter()
        .fold(runtime, Runtime::consumer)
        .start()
        .await
        .unwrap()
}

pub(super) async fn place(bus: &Bus, numbers: impl IntoIterator<Item = i64>) {
    let orders = Vec::from_iter(numbers.into_iter().map(|number| Placed { number }));
    let tx = bus.begin().await.unwrap();
    bus.publish_all(&tx, &orders).await.unwrap();
    tx.commit().await.unwrap();
}

/// Returns the numbers of the events [`Shipped`], in ascending order.
pub(super) async fn shipped(test: &Test) -> Vec<i64> {
    let events = test.published::<Shipped>().await.unwrap();
    let mut numbers = Vec::from_iter(events.iter().map(|event| event.0));
    numbers.sort_unstable();
    numbers
}

/// Asserts that there is exactly one dead letter, and that its error contains `text`.
pub(super) async fn assert_dead(test: &Test, text: &str) {
    let letters = test.dead_letters().await.unwrap();
    assert!(
        matches!(&letters[..], [letter] if letter.error.contains(text)),
        "{letters:#?}"
    );
}
