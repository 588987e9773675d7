//! Processes with the default settings, and what they report.

use outbox::{
    Bus, Consumer, Running, Runtime,
    health::{Problem, Severity},
};
use outbox_tests::{Database, NatsServer, Periods, TestDatabase, eventually};
use sea_orm::ConnectionTrait;
use uuid::Uuid;

use crate::support::shop::{DEADLINE, Script, Shop, await_count, connect, numbers, shipping};

/// The key of an order is the remainder of its number.
pub(super) const KEYS: i64 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Plain,
    Ordered,
}

impl Mode {
    pub(super) fn consumer(self) -> Consumer {
        match self {
            Self::Plain => shipping(),
            Self::Ordered => shipping().ordered(),
        }
    }
}

/// Makes the variants `name::plain` and `name::ordered` of `async fn name(mode: Mode)`.
macro_rules! in_both_modes {
    ($name:ident) => {
        mod $name {
            use crate::faults::restores::support::Mode;

            #[test]
            fn plain() {
                outbox_tests::block_on(Box::pin(super::$name(Mode::Plain)));
            }

            #[test]
            fn ordered() {
                outbox_tests::block_on(Box::pin(super::$name(Mode::Ordered)));
            }
        }
    };
}

pub(super) use in_both_modes;

/// Another service, which places orders in its own database.
pub(super) struct Publisher {
    db: TestDatabase,
    pub(super) bus: Bus,
}

impl Publisher {
    pub(super) async fn open(name: &'static str) -> Self {
        let db = Database::Sqlite.fresh().await;
        let create = "CREATE TABLE orders (number BIGINT NOT NULL)";
        db.connection.execute_unprepared(create).await.unwrap();
        let bus = Bus::new(name, db.connection.clone());
        bus.migrate().await.unwrap();
        Self { db, bus }
    }

    pub(super) async fn start(&self, nats: &NatsServer) -> Running {
        let runtime = self.bus.runtime().broker(connect(nats).await);
        runtime.start().await.unwrap()
    }

    pub(super) async fn order(&self, number: i64) -> Uuid {
        let tx = self.bus.begin().await.unwrap();
        let key = (number % KEYS).to_string();
        let id = Shop::write_order(&self.bus, &tx, number, Some(&key)).await;
        tx.commit().await.unwrap();
        id.unwrap()
    }

    /// Places orders, and waits until the broker has confirmed them. Returns the last one's id.
    pub(super) async fn publish(&self, orders: impl IntoIterator<Item = i64>) -> Uuid {
        let mut last = Uuid::nil();
        for number in orders {
            last = self.order(number).await;
        }
        eventually("an empty outbox", DEADLINE, async || {
            let waiting = "SELECT seq AS number FROM outbox_event";
            numbers(&self.db.connection, waiting).await.is_empty()
        })
        .await;
        last
    }
}

/// The runtime of a new process of the shop. It has a new broker, because a broker remembers positions.
pub(super) async fn runtime(shop: &Shop, script: &Script, consumer: Consumer) -> Runtime {
    let bus = Bus::new("shop", shop.db.connection.clone());
    let runtime = bus.runtime().broker(connect(&shop.nats).await);
    runtime.state(script.clone()).consumer(consumer)
}

/// Starts a new process that ships each order.
pub(super) async fn start(shop: &Shop, mode: Mode) -> Running {
    let runtime = runtime(shop, &Script::always_ship(), mode.consumer()).await;
    runtime.start().await.unwrap()
}

/// Waits until the consumer is idle. The orders up to `last` must then have one effect each.
pub(super) async fn assert_shipped_once(shop: &Shop, last: i64) {
    await_count("effects", last, async || {
        let effects = shop.try_effects().await;
        effects.map_or(0, |effects| effects.len() as i64)
    })
    .await;
    shop.await_settled("shipping").await;
    shop.await_empty("outbox_queue_message").await;
    assert_eq!(shop.effects().await, (1..=last).collect::<Vec<_>>());
}

/// Lets enough time pass for a running consumer to record its position.
pub(super) async fn pass_two_watches() {
    tokio::time::sleep(Periods::current().consumer_watch * 5 / 2).await;
}

pub(super) async fn delete_durable(shop: &Shop) {
    let jetstream = shop.nats.nats().jetstream().await;
    let deleted = jetstream.delete_consumer_from_stream("shop_shipping", "SHOP");
    deleted.await.unwrap();
}

/// Waits for the notice that messages were read or published again.
pub(super) async fn await_notice(running: &Running) {
    let is_notice = |problem: &Problem| {
        problem.severity() == Severity::Notice && problem.to_string().contains("again")
    };
    eventually("a notice with `again`", DEADLINE, async || {
        let problems = running.health().report().problems;
        if problems.iter().any(is_notice) {
            Ok(())
        } else {
            Err(format!("{problems:?}"))
        }
    })
    .await;
}

/// Waits until `outbox check` passes for the service of `bus`.
pub(super) async fn await_no_error(bus: &Bus, nats: &NatsServer) {
    let admin = bus.admin().broker(connect(nats).await);
    eventually("an overview without errors", DEADLINE, async || {
        let mut problems = Box::pin(admin.overview()).await.problems;
        problems.retain(|problem| problem.severity() != Severity::Notice);
        if problems.is_empty() {
            Ok(())
        } else {
            Err(format!("{problems:?}"))
        }
    })
    .await;
}
