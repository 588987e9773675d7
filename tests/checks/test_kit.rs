//! The module `testing` itself: it has to find the mistakes that it is for.

use std::{assert_matches, time::Duration};

use outbox::{
    Backoff, BoxError, Bus, PublishOptions, Runtime, handlers,
    testing::{Scenario, Test, TestError, crash_everywhere},
};
use outbox_tests::{TestDatabase, on_every_database};
use sea_orm::{ConnectionTrait, DatabaseConnection};

use crate::support::shop::{Act, OrderPlaced, OrderShipped, Script, numbers, ship};

const DAY: Duration = Duration::from_secs(86_400);

fn service(bus: &Bus, script: &Script) -> Runtime {
    let patient = |options: outbox::HandlerOptions| options.backoff(Backoff::fixed(DAY));
    let consumer = handlers![ship].options(patient);
    bus.runtime().state(script.clone()).consumer(consumer)
}

async fn open(db: &TestDatabase) -> Test {
    let effects = "CREATE TABLE effects (number BIGINT NOT NULL)";
    db.connection.execute_unprepared(effects).await.unwrap();
    Test::new(db.connection.clone()).await.unwrap()
}

async fn order(
    test: &Test,
    number: i64,
    options: PublishOptions,
) -> Result<(), outbox::error::StoreError> {
    let tx = test.bus().begin().await?;
    let event = OrderPlaced {
        number,
        customer: None,
    };
    test.bus().publish_with(&tx, &event, options).await.unwrap();
    tx.commit().await
}

async fn effects(db: &TestDatabase) -> Vec<i64> {
    numbers(&db.connection, "SELECT number FROM effects ORDER BY number").await
}

on_every_database! {
    /// An event that is delayed for three days, and a handler that fails twice and waits a day each time.
    async fn a_test_does_not_wait_for_delays(db: TestDatabase) {
        let test = open(&db).await;
        let script = Script::new(|_, before| if before < 2 { Act::Fail } else { Act::Ship });
        let running = service(test.bus(), &script).start().await.unwrap();
        order(&test, 1, PublishOptions::new().delay(3 * DAY)).await.unwrap();
        let began = test.clock().now();
        test.settle().await.unwrap();
        assert_eq!(effects(&db).await, [1]);
        let shipped = test.published::<OrderShipped>().await.unwrap();
        assert_eq!(shipped.len(), 1);
        assert!(test.clock().now() >= began + 4 * DAY);
        running.stop().await.unwrap();
    }

    /// Each fault happens, and does no harm.
    async fn a_test_can_cause_faults(db: TestDatabase) {
        let test = open(&db).await;
        let script = Script::always_ship();
        let running = service(test.bus(), &script).start().await.unwrap();
        test.deliver_twice(true);
        test.deliver_out_of_order(true);
        for number in 1..=6 {
            order(&test, number, PublishOptions::new()).await.unwrap();
        }
        test.settle().await.unwrap();
        assert_eq!(effects(&db).await, [1, 2, 3, 4, 5, 6]);
        let order_of_effects = numbers(&db.connection, "SELECT number FROM effects").await;
        assert_ne!(order_of_effects, [1, 2, 3, 4, 5, 6], "they have changed places");
        assert_eq!(script.starts(1), 2, "the first call was rolled back");

        test.deliver_twice(false);
        test.deliver_out_of_order(false);
        test.fail_commit(1);
        assert!(order(&test, 7, PublishOptions::new()).await.is_err());
        test.fail_commit(2);
        order(&test, 8, PublishOptions::new()).await.unwrap();
        test.settle().await.unwrap();
        assert_eq!(effects(&db).await, [1, 2, 3, 4, 5, 6, 8]);
        assert_eq!(script.starts(8), 2, "the first commit of the handler has failed");
        assert!(test.dead_letters().await.unwrap().is_empty());
        running.stop().await.unwrap();
    }
}

/// A test that cannot settle says why.
#[tokio::test(flavor = "multi_thread")]
async fn a_test_that_cannot_settle_says_why() {
    outbox_tests::shorten_periods(|periods| periods.settle = Duration::from_secs(1));
    let db = outbox_tests::Database::Sqlite.fresh().await;
    let test = open(&db).await;
    order(&test, 1, PublishOptions::new()).await.unwrap();
    let error = test.settle().await.unwrap_err();
    assert_matches!(error, TestError::Unsettled(_));
    let text = error.to_string();
    assert!(
        text.contains("1 events wait in the outbox") && text.contains("no process runs the relay"),
        "{text}"
    );
}

/// It forgets its own table.
struct Careless;

impl Scenario for Careless {
    async fn prepare(&self, _: &DatabaseConnection) -> Result<(), BoxError> {
        Ok(())
    }

    fn service(&self, bus: &Bus) -> Runtime {
        service(bus, &Script::always_ship())
    }

    async fn act(&self, bus: &Bus) -> Result<(), BoxError> {
        let tx = bus.begin().await?;
        tx.execute_unprepared("INSERT INTO orders VALUES (1)")
            .await?;
        Ok(tx.commit().await?)
    }

    async fn check(&self, _: &DatabaseConnection) -> Result<(), BoxError> {
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scenario_that_fails_says_why() {
    let error = crash_everywhere(&Careless).await.unwrap_err();
    assert!(
        format!("{error:?}").contains("no such table: orders"),
        "{error:?}"
    );
}
