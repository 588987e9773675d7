//! The database restarts under an ordered handler that takes no transaction. Its message has got its turn from the server
//! before the restart.

use outbox::{Consumer, Context, HandlerError, Running, State, handler, handlers};
use outbox_core::store::MessageKey;
use outbox_tests::{Database, eventually};
use sea_orm::ConnectionTrait;

use super::support::{Publisher, assert_shipped_once, runtime};
use crate::support::{
    server::Server,
    shop::{Act, DEADLINE, OrderPlaced, Script, Shop, await_count},
};

/// The order that the handler holds until the test releases it. Order 5 has the same key.
const HELD: i64 = 2;

#[handler(consumer = "shipping")]
async fn call_carrier(order: OrderPlaced, script: State<Script>) -> Result<(), HandlerError> {
    script.await_turn(order.number).await;
    Ok(())
}

#[handler(consumer = "shipping")]
async fn call_carrier_and_save(
    order: OrderPlaced,
    script: State<Script>,
    cx: Context,
) -> Result<(), HandlerError> {
    script.await_turn(order.number).await;
    if cx.attempt() > 1 {
        return Err(HandlerError::reject("the restart has used an attempt"));
    }
    let insert = format!("INSERT INTO effects (number) VALUES ({})", order.number);
    cx.begin().await?.execute_unprepared(&insert).await?;
    Ok(())
}

/// A shop that has handled order 1.
struct Fixture {
    server: Server,
    shop: Shop,
    web: Publisher,
    script: Script,
    processes: [Running; 2],
}

impl Fixture {
    async fn start(consumer: Consumer) -> Self {
        let (server, db) = Server::start(Database::Postgres).await;
        let shop = Shop::open(db).await;
        let web = Publisher::open("web").await;
        let relay = web.start(&shop.nats).await;
        let script = Script::new(|number, _| match number {
            HELD => Act::AwaitRelease,
            _ => Act::Ship,
        });
        let consumer = runtime(&shop, &script, consumer.ordered()).await;
        let consumer = consumer.start().await.unwrap();
        web.publish([1]).await;
        await_count("inbox rows", 1, async || shop.count("outbox_inbox").await).await;
        shop.await_empty("outbox_queue_message").await;
        Self {
            server,
            shop,
            web,
            script,
            processes: [consumer, relay],
        }
    }

    async fn await_call(&self, number: i64) {
        let is_called = async || self.script.starts(number) > 0;
        eventually("a call of the handler", DEADLINE, is_called).await;
    }

    async fn restart_database(&self) {
        self.server.kill();
        self.server.restart().await;
        let answers = async || self.shop.try_effects().await.is_ok();
        eventually("the database", DEADLINE, answers).await;
    }

    async fn stop(self) {
        for process in self.processes {
            process.stop().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_continues_after_a_restart_before_its_handler_begins() {
    let fixture = Fixture::start(handlers![call_carrier_and_save]).await;
    fixture.web.publish([HELD, 5]).await;
    fixture.await_call(HELD).await;
    fixture.restart_database().await;
    fixture.script.release();
    fixture.web.publish([3, 4]).await;
    assert_shipped_once(&fixture.shop, 5).await;
    fixture.stop().await;
}

/// The inbox row exists already, as after an insert whose answer the restart has lost.
#[tokio::test(flavor = "multi_thread")]
async fn a_key_continues_after_a_restart_before_its_call_is_recorded() {
    let fixture = Fixture::start(handlers![call_carrier]).await;
    let id = fixture.web.publish([HELD]).await;
    fixture.web.publish([5]).await;
    fixture.await_call(HELD).await;
    let payload = format!(r#"{{"number":{HELD},"customer":"{HELD}"}}"#);
    let key = MessageKey::new(id, "web", "shop.orders.placed", payload.as_bytes());
    let fingerprint = key.fingerprint();
    let record = format!(
        "CREATE TEMPORARY TABLE copy AS SELECT * FROM outbox_inbox; \
         UPDATE copy SET message_id = '{id}', fingerprint = '{fingerprint}'; \
         INSERT INTO outbox_inbox SELECT * FROM copy"
    );
    let db = &fixture.shop.db.connection;
    db.execute_unprepared(&record).await.unwrap();
    fixture.restart_database().await;
    fixture.script.release();
    fixture.await_call(5).await;
    assert_eq!(fixture.script.starts(HELD), 1);
    fixture.stop().await;
}
