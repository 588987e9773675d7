//! Copies of a message in unusual places, such as two of them in one batch.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use outbox::{Backoff, HandlerError, State, handler, handlers};
use outbox_tests::{Database, TestDatabase, eventually, on_databases, on_every_database};
use sea_orm::{ConnectionTrait, DatabaseTransaction, TransactionTrait};
use uuid::Uuid;

use super::formats::identity::publish;
use crate::support::shop::{Act, DEADLINE, OrderPlaced, Script, Shop};

const STOP: Duration = Duration::from_secs(5);

/// Ships orders together. What a script breaks is a transaction that the database has ended.
#[handler(consumer = "shipping", backoff = Backoff::fixed(Duration::from_millis(50)))]
async fn ship_all(
    orders: Vec<OrderPlaced>,
    tx: &DatabaseTransaction,
    script: State<Script>,
) -> Result<(), HandlerError> {
    let acts: Vec<Act> = orders
        .iter()
        .map(|order| script.start(order.number))
        .collect();
    for order in &orders {
        let insert = format!("INSERT INTO effects (number) VALUES ({})", order.number);
        tx.execute_unprepared(&insert).await?;
    }
    if acts.contains(&Act::BreakTheTransaction) {
        match tx.get_database_backend() {
            // An error that is swallowed.
            sea_orm::DbBackend::Postgres => {
                let _ = tx.execute_unprepared("SELECT nothing FROM nowhere").await;
            }
            sea_orm::DbBackend::Sqlite => return Err("the disk is full".into()),
            // A deadlock has the same effect.
            _ => {
                tx.execute_unprepared("ROLLBACK").await?;
            }
        }
    }
    Ok(())
}

/// The sent messages.
#[derive(Clone, Default)]
struct Sent(Arc<Mutex<Vec<i64>>>);

impl Sent {
    fn all(&self) -> Vec<i64> {
        self.0.lock().unwrap().clone()
    }
}

#[handler(consumer = "mail", backoff = Backoff::fixed(Duration::from_millis(50)))]
async fn mail_all(orders: Vec<OrderPlaced>, sent: State<Sent>) -> Result<(), HandlerError> {
    let mut all = sent.0.0.lock().unwrap();
    all.extend(orders.iter().map(|order| order.number));
    Ok(())
}

#[handler(consumer = "mail", backoff = Backoff::fixed(Duration::from_millis(50)))]
async fn mail(order: OrderPlaced, sent: State<Sent>) -> Result<(), HandlerError> {
    sent.0.0.lock().unwrap().push(order.number);
    Ok(())
}

on_every_database! {
    /// A batch begins with a copy, and the database ends its transaction once.
    async fn a_lost_batch_that_begins_with_a_copy_is_tried_again(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let script = Script::new(|number, starts| match (number, starts) {
            (2, 0) => Act::BreakTheTransaction,
            _ => Act::Ship,
        });
        let start = || shop.consumer_with(&script, handlers![ship_all].batch_size(50).linger(Duration::from_secs(1)), STOP);
        let consumer = start();
        shop.await_settled("shipping").await;
        let id = Uuid::now_v7();
        publish(&shop, "shop", id, 1).await;
        shop.await_effects([1]).await;
        consumer.stop().await;
        publish(&shop, "shop", id, 1).await;
        publish(&shop, "shop", Uuid::now_v7(), 2).await;
        publish(&shop, "shop", Uuid::now_v7(), 3).await;
        let consumer = start();
        shop.await_settled("shipping").await;
        let dead: Vec<_> = shop.dead_letters().await.into_iter().map(|letter| letter.reason).collect();
        assert_eq!((shop.effects().await, dead), (vec![1, 2, 3], vec![]));
        consumer.stop().await;
    }

    /// A message is stored twice, and both copies are in one batch of a handler without a transaction.
    async fn a_copy_in_the_same_batch_has_no_effect(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let id = Uuid::now_v7();
        publish(&shop, "shop", id, 1).await;
        publish(&shop, "shop", id, 1).await;
        let sent = Sent::default();
        let consumer = shop.consumer_with(&sent, handlers![mail_all].batch_size(50).linger(Duration::from_secs(1)), STOP);
        shop.await_settled("mail").await;
        assert_eq!(sent.all(), [1]);
        consumer.stop().await;
    }
}

on_databases! {
    [postgres, mariadb, mysql]

    /// The inbox takes no rows for a while (CREATE INDEX), though the database works. The mail was sent.
    async fn a_mail_that_was_sent_is_not_sent_again(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let sent = Sent::default();
        let consumer = handlers![mail].options(|options| options.timeout(Duration::from_secs(1)));
        let consumer = shop.consumer_with(&sent, consumer, STOP);
        shop.await_settled("mail").await;
        let lock = shop.db.connection.begin().await.unwrap();
        let (take, leave) = match shop.db.kind {
            Database::Postgres => ("LOCK TABLE outbox_inbox IN SHARE MODE", "SELECT 1"),
            _ => ("LOCK TABLES outbox_inbox READ", "UNLOCK TABLES"),
        };
        lock.execute_unprepared(take).await.unwrap();
        publish(&shop, "shop", Uuid::now_v7(), 1).await;
        eventually("the mail is sent", DEADLINE, async || sent.all() == [1]).await;
        // Longer than the handler's time-out.
        tokio::time::sleep(Duration::from_secs(2)).await;
        lock.execute_unprepared(leave).await.unwrap();
        lock.rollback().await.unwrap();
        shop.await_settled("mail").await;
        let dead: Vec<_> = shop.dead_letters().await.into_iter().map(|letter| letter.reason).collect();
        assert_eq!((sent.all(), dead), (vec![1], vec![]));
        consumer.stop().await;
    }
}
