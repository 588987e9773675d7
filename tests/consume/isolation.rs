//! A message that may have crashed its process runs while no other handler does.

use std::time::Duration;

use outbox::{HandlerError, State, handler, handlers};
use outbox_tests::{Database, eventually};
use sea_orm::ConnectionTrait;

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

#[tokio::test]
async fn other_consumers_wait_for_an_isolated_message() {
    let shop = Shop::open(Database::Postgres.fresh().await).await;
    let script = Script::new(|_, _| Act::Fail);
    let failing = || shipping().options(|options| options.max_attempts(u32::MAX));
    let runtime = || shop.bus.runtime().state(script.clone());
    shop.order(1).await;
    let running = runtime()
        .consumer(failing().named("observer"))
        .start()
        .await
        .unwrap();
    eventually("an attempt", DEADLINE, async || {
        shop.count("outbox_attempt").await == 1
    })
    .await;
    running.stop().await.unwrap();
    // As two crashes leave it.
    shop.db
        .connection
        .execute_unprepared("UPDATE outbox_attempt SET open_starts = 2")
        .await
        .unwrap();

    let before = script.starts(1);
    let running = runtime()
        .consumer(failing())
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
