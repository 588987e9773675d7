//! A deferred constraint gives a message the same result in a shared transaction as alone.

use outbox::{HandlerError, IntegrationEvent, handler, handlers, testing::Test};
use outbox_tests::Database;
use sea_orm::{ConnectionTrait, DatabaseTransaction};
use serde::{Deserialize, Serialize};

use crate::support::shop::numbers;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.stock.changed")]
struct StockChanged {
    sql: String,
}

#[handler(consumer = "stock", max_attempts = 1)]
async fn change(event: StockChanged, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    tx.execute_unprepared(&event.sql).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_later_message_repairs_no_deferred_constraint() {
    let db = Database::Postgres.fresh().await;
    let table = "CREATE TABLE shelves (number BIGINT CONSTRAINT one_each UNIQUE INITIALLY DEFERRED, item TEXT)";
    db.connection.execute_unprepared(table).await.unwrap();
    let test = Test::new(db.connection.clone()).await.unwrap();
    let violates_briefly = |number| {
        format!(
            "INSERT INTO shelves VALUES ({number}, 'kept'), ({number}, 'brief'); DELETE FROM shelves WHERE item = 'brief'"
        )
    };
    let changes = [
        violates_briefly(1),
        violates_briefly(2),
        "INSERT INTO shelves VALUES (3, 'first'), (3, 'second')".to_owned(),
        "DELETE FROM shelves WHERE item = 'second'".to_owned(),
    ];
    let tx = test.bus().begin().await.unwrap();
    test.bus()
        .publish_all(&tx, &changes.map(|sql| StockChanged { sql }))
        .await
        .unwrap();
    tx.commit().await.unwrap();

    let consumer = handlers![change].messages_per_transaction(4).concurrency(1);
    let running = test
        .bus()
        .runtime()
        .consumer(consumer)
        .start()
        .await
        .unwrap();
    test.settle().await.unwrap();
    assert_eq!(
        numbers(&db.connection, "SELECT number FROM shelves ORDER BY number").await,
        [1, 2]
    );
    let letters = test.dead_letters().await.unwrap();
    assert!(
        matches!(&letters[..], [letter] if letter.error.contains("one_each")),
        "{letters:#?}"
    );
    running.stop().await.unwrap();
}
