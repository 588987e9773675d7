//! A failover loses the first message of a key, while the second one runs without a transaction of outbox.

use std::sync::Arc;

use outbox::{Consumer, Context, HandlerError, InboxRow, State, handler, handlers};
use outbox_tests::{Database, ReplicatedPostgres, TestDatabase, eventually};
use parking_lot::Mutex;
use sea_orm::{DatabaseConnection, TransactionTrait};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::support::{KEYS, Publisher, runtime};
use crate::support::{
    shop::{DEADLINE, OrderPlaced, Script, Shop, await_count},
    statements::run_statements,
};

const FIRST: i64 = 1;
const SECOND: i64 = FIRST + KEYS;

#[derive(Default)]
struct Calls {
    started: Mutex<Vec<i64>>,
    /// The orders whose effect has happened, also if the failover has lost it.
    done: Mutex<Vec<i64>>,
    failed_over: CancellationToken,
    second_has_ended: CancellationToken,
}

impl Calls {
    /// Holds the second order until the failover, and the repetition of the first order until that call has ended.
    async fn begin(&self, number: i64) -> Option<DropGuard> {
        let is_repeated = self.started.lock().contains(&number);
        self.started.lock().push(number);
        if is_repeated {
            self.second_has_ended.cancelled().await;
        } else if number == SECOND {
            self.failed_over.cancelled().await;
            return Some(self.second_has_ended.clone().drop_guard());
        }
        None
    }
}

#[handler(consumer = "shipping")]
async fn call_carrier(order: OrderPlaced, calls: State<Arc<Calls>>) -> Result<(), HandlerError> {
    let _running = calls.begin(order.number).await;
    calls.done.lock().push(order.number);
    Ok(())
}

#[handler(consumer = "shipping")]
async fn save(
    order: OrderPlaced,
    row: InboxRow,
    db: State<DatabaseConnection>,
    calls: State<Arc<Calls>>,
    cx: Context,
) -> Result<(), HandlerError> {
    if cx.attempt() > 1 {
        return Err(HandlerError::reject("the failover has used an attempt"));
    }
    let _running = calls.begin(order.number).await;
    let tx = db.begin().await?;
    run_statements(&tx, [row.statement()]).await?;
    tx.commit().await?;
    calls.done.lock().push(order.number);
    Ok(())
}

/// Returns the orders in the sequence of their effects.
async fn fail_over_under(consumer: Consumer) -> Vec<i64> {
    let mut server = ReplicatedPostgres::start().await;
    let db = TestDatabase::on(Database::Postgres, server.url().to_owned()).await;
    let shop = Shop::open(db).await;
    let web = Publisher::open("web").await;
    let relay = web.start(&shop.nats).await;
    let calls = Arc::<Calls>::default();
    let runtime = runtime(&shop, &Script::always_ship(), consumer.ordered()).await;
    let runtime = runtime.state(Arc::clone(&calls));
    let running = runtime
        .state(shop.db.connection.clone())
        .start()
        .await
        .unwrap();

    server.stop_replication().await;
    web.publish([FIRST, SECOND]).await;
    let is_held = async || calls.started.lock().contains(&SECOND);
    eventually("the call for the second order", DEADLINE, is_held).await;
    server.fail_over().await;
    let answers = async || shop.try_effects().await.is_ok();
    eventually("the database", DEADLINE, answers).await;
    calls.failed_over.cancel();
    await_count("inbox rows", 2, async || shop.count("outbox_inbox").await).await;
    shop.await_empty("outbox_queue_message").await;
    running.stop().await.unwrap();
    relay.stop().await.unwrap();
    calls.done.lock().clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_keeps_the_order_of_a_handler_with_its_own_transaction() {
    let effects = Box::pin(fail_over_under(handlers![save])).await;
    assert_eq!(effects, [FIRST, FIRST, SECOND]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_keeps_the_order_of_a_handler_without_a_transaction() {
    let effects = Box::pin(fail_over_under(handlers![call_carrier])).await;
    assert_eq!(effects, [FIRST, SECOND, FIRST, SECOND]);
}
