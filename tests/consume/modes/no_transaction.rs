//! Handlers that take no transaction, such as one that sends a mail: none is open while they run.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use outbox::{Backoff, HandlerError, State, handler, handlers};
use outbox_tests::{Database, TestDatabase, eventually, on_every_database};
use tokio::sync::Semaphore;

use crate::support::shop::{DEADLINE, OrderPlaced, Running, Shop, numbers};

/// A mail server that answers when the test lets it.
#[derive(Clone)]
struct Mailer {
    asked: Arc<AtomicU32>,
    answers: Arc<Semaphore>,
}

impl Mailer {
    fn new() -> Self {
        Self {
            asked: Arc::default(),
            answers: Arc::new(Semaphore::new(0)),
        }
    }

    fn asked(&self) -> u32 {
        self.asked.load(Ordering::SeqCst)
    }
}

#[handler(consumer = "mail", backoff = Backoff::fixed(Duration::from_millis(50)))]
async fn send_mail(_: OrderPlaced, mailer: State<Mailer>) -> Result<(), HandlerError> {
    mailer.asked.fetch_add(1, Ordering::SeqCst);
    mailer.answers.acquire().await?.forget();
    Ok(())
}

fn start(shop: &Shop, mailer: &Mailer) -> Running {
    let runtime = shop
        .bus
        .runtime()
        .without_relay()
        .broker(shop.broker.clone())
        .state(mailer.clone());
    let consumer = handlers![send_mail].ack_wait(Duration::from_secs(2));
    Running::start(runtime.consumer(consumer))
}

on_every_database! {
    /// A slow mail server holds up no order, and no connection waits in a transaction for it.
    async fn a_slow_effect_outside_the_database_holds_no_transaction(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let mailer = Mailer::new();
        let (relay, consumer) = (shop.relay(), start(&shop, &mailer));
        shop.order(1).await;
        eventually("the mail server is asked", DEADLINE, async || mailer.asked() == 1).await;
        // On SQLite a transaction that has written keeps everybody else from writing.
        for number in 2..=5 {
            shop.order(number).await;
        }
        eventually("all are asked for", DEADLINE, async || mailer.asked() == 5).await;
        let open = match shop.db.kind {
            Database::Postgres => {
                "SELECT COUNT(*) AS number FROM pg_stat_activity \
                 WHERE state LIKE 'idle in transaction%' AND datname = current_database()"
            }
            Database::MariaDb | Database::MySql => {
                "SELECT COUNT(*) AS number FROM information_schema.innodb_trx t \
                 JOIN information_schema.processlist p ON p.id = t.trx_mysql_thread_id WHERE p.db = DATABASE()"
            }
            Database::Sqlite => "SELECT 0 AS number",
        };
        eventually("no open transaction", DEADLINE, async || {
            // MariaDB looks again only if nobody has asked for 0.1 s.
            tokio::time::sleep(Duration::from_millis(200)).await;
            numbers(&shop.db.connection, open).await == [0]
        })
        .await;
        assert_eq!(shop.count("outbox_inbox").await, 0);
        mailer.answers.add_permits(5);
        shop.await_settled("mail").await;
        assert_eq!(shop.count("outbox_inbox").await, 5);
        shop.await_empty("outbox_attempt").await;
        assert_eq!(mailer.asked(), 5);
        consumer.stop().await;
        relay.stop().await;
    }

    /// Two copies of a message at the same moment: the second waits, and is a duplicate then. The handler takes
    /// longer than the ack wait.
    async fn a_copy_waits_for_a_handler_without_a_transaction(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let mailer = Mailer::new();
        let relay = shop.relay();
        shop.order(1).await;
        shop.await_published([1]).await;
        let original = shop.stream().await.remove(0);
        let mut headers = original.headers.clone();
        headers.insert("Nats-Msg-Id", "another");
        let jetstream = shop.nats.nats().jetstream().await;
        let copy = jetstream.publish_with_headers(original.subject, headers, original.payload);
        copy.await.unwrap().await.unwrap();
        let (one, two) = (start(&shop, &mailer), start(&shop, &mailer));
        eventually("the copy was returned", Duration::from_secs(60), async || {
            let stream = jetstream.get_stream("SHOP").await.unwrap();
            let consumer = stream.get_consumer::<async_nats::jetstream::consumer::pull::Config>("shop_mail").await;
            let Ok(mut consumer) = consumer else { return false };
            // Longer than the ack wait, after which a start that is not renewed would be over.
            consumer.info().await.unwrap().delivered.consumer_sequence >= 5
        })
        .await;
        assert_eq!(mailer.asked(), 1);
        mailer.answers.add_permits(2);
        shop.await_settled("mail").await;
        assert_eq!(mailer.asked(), 1);
        assert_eq!(shop.count("outbox_inbox").await, 1);
        eventually("it is recorded", DEADLINE, async || shop.count("outbox_inbox").await == 1).await;
        one.stop().await;
        two.stop().await;
        relay.stop().await;
    }

    /// A copy of what a handler without a transaction has handled leaves nothing in the attempt log.
    async fn a_late_copy_leaves_no_attempt(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let mailer = Mailer::new();
        mailer.answers.add_permits(1);
        let consumer = start(&shop, &mailer);
        let relay = shop.relay();
        shop.order(1).await;
        shop.await_published([1]).await;
        shop.await_settled("mail").await;
        let original = shop.stream().await.remove(0);
        let mut headers = original.headers.clone();
        headers.insert("Nats-Msg-Id", "another");
        let jetstream = shop.nats.nats().jetstream().await;
        let copy = jetstream.publish_with_headers(original.subject, headers, original.payload);
        copy.await.unwrap().await.unwrap();
        shop.await_settled("mail").await;
        shop.await_empty("outbox_attempt").await;
        assert_eq!(mailer.asked(), 1);
        consumer.stop().await;
        relay.stop().await;
    }
}
