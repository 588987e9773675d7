//! A shop on JetStream whose database a test can break, and another service that places its orders.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use futures_util::TryStreamExt;
use outbox::{Context, HandlerError, Running, State, handler};
use outbox_tests::{Database, NatsServer, Periods, TestDatabase, eventually, sentences};
use sea_orm::DatabaseTransaction;

use super::support::{
    OrderPlaced, Outside, SOON, Service, count, database, jetstream, mail, prepare,
};

/// The order that waits for an hour in [`confirm_or_wait`], and so holds the ack floor.
pub(super) const HELD: i64 = -1;

#[handler(consumer = "mails")]
pub(super) async fn confirm_or_wait(
    order: OrderPlaced,
    tx: &DatabaseTransaction,
    outside: State<Outside>,
    cx: Context,
) -> Result<(), HandlerError> {
    if order.number == HELD {
        outside.call(format!("delivery {}", cx.deliveries()));
        return Err(HandlerError::unavailable_for(
            "the printer is away",
            Duration::from_mins(30),
        ));
    }
    mail(order.number, tx, &cx).await
}

pub(super) struct Scene {
    pub(super) shop: Service,
    pub(super) web: Service,
    pub(super) nats: NatsServer,
    pub(super) db: TestDatabase,
    _web: (Running, TestDatabase),
}

impl Scene {
    pub(super) async fn on(url: &str) -> Self {
        Self::with(prepare(TestDatabase::on(Database::Postgres, url.to_owned()).await).await).await
    }

    pub(super) async fn with(db: TestDatabase) -> Self {
        let nats = NatsServer::start().await;
        let other = database(Database::Sqlite).await;
        let web = Service::new("web", &other, Some(&jetstream(&nats, None).await)).await;
        Self {
            shop: Service::new("shop", &db, Some(&jetstream(&nats, None).await)).await,
            _web: (web.try_start([]).await.unwrap(), other),
            web,
            nats,
            db,
        }
    }

    /// Replaces the shop by a new process, which remembers nothing.
    pub(super) async fn new_process(&mut self) {
        let outside = self.shop.outside.clone();
        self.shop = Service::new("shop", &self.db, Some(&jetstream(&self.nats, None).await)).await;
        self.shop.outside = outside;
    }

    /// Places orders, and waits until the stream has them.
    pub(super) async fn place(&self, numbers: Range<i64>) {
        self.web.place(numbers).await;
        self.await_published().await;
    }

    pub(super) async fn await_published(&self) {
        eventually("an empty outbox", SOON, async || {
            count(&self.web.db, "outbox_event").await == 0
        })
        .await;
    }

    async fn consumers(&self) -> Vec<async_nats::jetstream::consumer::Info> {
        let stream = self
            .nats
            .nats()
            .jetstream()
            .await
            .get_stream("SHOP")
            .await
            .unwrap();
        let all: Vec<_> = stream.consumers().try_collect().await.unwrap();
        all.into_iter()
            .filter(|info| info.name.starts_with("shop_"))
            .collect()
    }

    /// The durables with the times of their creation.
    pub(super) async fn durables(&self) -> BTreeMap<String, i128> {
        self.consumers()
            .await
            .into_iter()
            .map(|info| (info.name, info.created.unix_timestamp_nanos()))
            .collect()
    }

    /// Waits until the durables have delivered all messages, and `unacknowledged` of them are left.
    pub(super) async fn await_acknowledged(&self, unacknowledged: usize) {
        eventually("the acknowledgements", SOON, async || {
            let all = self.consumers().await;
            let left = (
                all.iter().map(|info| info.num_pending).sum(),
                all.iter().map(|info| info.num_ack_pending).sum(),
            );
            (left == (0_u64, unacknowledged))
                .then_some(())
                .ok_or(format!("{left:?}"))
        })
        .await;
    }

    /// Waits until the database answers again, and has `mails` effects.
    pub(super) async fn await_mails(&self, numbers: impl IntoIterator<Item = i64>) {
        eventually("the database", SOON, async || self.shop.db.ping().await).await;
        self.shop.await_mails(numbers).await;
    }
}

/// Lets a runtime look at its positions twice. An absence has no event to wait for.
pub(super) async fn pass_two_watches() {
    tokio::time::sleep(Periods::current().consumer_watch * 5 / 2).await;
}

/// Waits until a runtime reports nothing. A notice would stay for an hour.
pub(super) async fn await_silence(running: &Running) {
    eventually("a report without problems", SOON, async || {
        let problems = sentences(&running.health().report());
        problems
            .is_empty()
            .then_some(())
            .ok_or(format!("{problems:?}"))
    })
    .await;
}

pub(super) async fn await_report(running: &Running, text: &str) {
    eventually(text, SOON, async || {
        let problems = sentences(&running.health().report());
        problems
            .iter()
            .any(|problem| problem.contains(text))
            .then_some(())
            .ok_or(format!("{problems:?}"))
    })
    .await;
}
