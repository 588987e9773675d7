//! What follows from the attempt log after a crash. An isolated message runs while no other handler does.

use std::time::Duration;

use outbox::{Consumer, HandlerError, State, handler, handlers};
use outbox_tests::{Database, eventually};
use sea_orm::{ConnectionTrait, DatabaseTransaction, Statement};

use crate::support::shop::{Act, DEADLINE, OrderPlaced, Script, Shop, shipping};

/// Rejects the message, with the number of times that `shipping` has started meanwhile.
#[handler(consumer = "observer")]
async fn observe(_: OrderPlaced, script: State<Script>) -> Result<(), HandlerError> {
    let before = script.starts(1);
    tokio::time::sleep(Duration::from_secs(3)).await;
    Err(HandlerError::reject(format!(
        "{} starts",
        script.starts(1) - before
    )))
}

fn failing() -> Consumer {
    shipping().options(|options| options.max_attempts(u32::MAX))
}

/// A stopped shop with one message for the consumer `observer`. `change` gives its attempt log the state that a crash leaves.
async fn after_a_crash(change: &str) -> (Shop, Script) {
    let shop = Shop::open(Database::Postgres.fresh().await).await;
    let script = Script::new(|_, _| Act::Fail);
    shop.order(1).await;
    let runtime = shop.bus.runtime().state(script.clone());
    let running = runtime
        .consumer(failing().named("observer"))
        .start()
        .await
        .unwrap();
    eventually("an attempt", DEADLINE, async || {
        shop.count("outbox_attempt").await == 1
    })
    .await;
    running.stop().await.unwrap();
    let sql = format!("UPDATE outbox_attempt SET {change}");
    shop.db.connection.execute_unprepared(&sql).await.unwrap();
    (shop, script)
}

#[tokio::test]
async fn other_consumers_wait_for_an_isolated_message() {
    let (shop, script) = after_a_crash("open_starts = 2").await;
    let before = script.starts(1);
    let running = shop
        .bus
        .runtime()
        .state(script.clone())
        .consumer(failing().independent_of("observer"))
        .consumer(handlers![observe])
        .start()
        .await
        .unwrap();
    let letters = shop.await_dead_letters(1).await;
    assert!(letters[0].error.ends_with(": 0 starts"), "{letters:?}");
    eventually("the other consumer", DEADLINE, async || {
        script.starts(1) > before
    })
    .await;
    running.stop().await.unwrap();
}

/// Rejects the message, with the number of starts that a crash would now count against `max_crashes`.
#[handler(consumer = "observer")]
async fn read_the_log(_: OrderPlaced, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    let sql = "SELECT isolated_starts FROM outbox_attempt";
    let row = tx
        .query_one_raw(Statement::from_string(tx.get_database_backend(), sql))
        .await?;
    let starts: i32 = row.unwrap().try_get_by_index(0)?;
    Err(HandlerError::reject(format!("{starts} isolated")))
}

#[tokio::test]
async fn only_a_crash_in_isolation_counts_against_a_message() {
    for (crashes, expected) in [(1, ": 0 isolated"), (2, ": 1 isolated")] {
        let (shop, _) = after_a_crash(&format!("open_starts = {crashes}")).await;
        let running = shop
            .bus
            .runtime()
            .consumer(handlers![read_the_log])
            .start()
            .await
            .unwrap();
        let letters = shop.await_dead_letters(1).await;
        assert!(letters[0].error.ends_with(expected), "{letters:?}");
        running.stop().await.unwrap();
    }
}

/// The process has crashed before it stored the dead letter.
#[tokio::test]
async fn a_handler_that_ended_its_transaction_does_not_run_again() {
    let (shop, _) = after_a_crash("transaction_ended = 1").await;
    let running = shop
        .bus
        .runtime()
        .consumer(handlers![read_the_log])
        .start()
        .await
        .unwrap();
    let letters = shop.await_dead_letters(1).await;
    assert_eq!(letters[0].reason, "transaction-ended");
    running.stop().await.unwrap();
}
