//! Several services on one database and one broker, with a clock that only the test moves.

use std::time::Duration;

use futures_util::TryStreamExt;
use outbox::{
    Bus, Consumer, IntegrationEvent, Running, Runtime,
    admin::{Admin, DeadLetterSummary, MessageFilter, SagaDetails, SagaRef, Selection},
    saga::SagaState,
};
use outbox_tests::{Operate, eventually};
use tokio::sync::watch;

use super::tally::publish;
use crate::{
    consume::{cell::Cell, world::World},
    support::shop::DEADLINE,
};

/// Makes the tests `name::broker::database` of each `async fn name(cell: Cell)`, for JetStream and the database.
macro_rules! on_direct_brokers {
    ($($name:ident),+ $(,)?) => {$(
        mod $name {
            use $crate::consume::{cell::*, jobs::support::on_each_broker};

            fn run(cell: Cell) {
                outbox_tests::block_on(Box::pin(super::$name(cell)));
            }

            on_each_broker!(@ jetstream JetStream);
            on_each_broker!(@ database Database);
        }
    )+};
}
pub(in crate::consume) use on_direct_brokers;

/// Whether the test has removed the cause of the failures that it has planned.
pub(super) type Repaired = watch::Receiver<bool>;

pub(super) struct Fixture {
    pub(super) world: World,
    repaired: watch::Sender<bool>,
    relay: Running,
}

impl Fixture {
    pub(super) async fn open(cell: Cell) -> Self {
        let world = World::open(cell).await;
        let relay = Bus::new("relay", world.bus.store().clone()).runtime();
        Self {
            relay: world.start_as_it_is(relay).await,
            repaired: watch::Sender::new(false),
            world,
        }
    }

    pub(super) async fn close(self, runtimes: impl IntoIterator<Item = Running>) {
        for running in runtimes.into_iter().chain([self.relay]) {
            running.stop().await.unwrap();
        }
    }

    pub(super) fn bus(&self, service: &str) -> Bus {
        Bus::new(service, self.world.bus.store().clone())
    }

    pub(super) fn admin(&self, service: &str) -> Admin {
        self.bus(service).admin().broker(self.world.broker())
    }

    pub(super) async fn start(
        &self,
        service: &str,
        consumers: impl IntoIterator<Item = Consumer>,
    ) -> Running {
        let runtime = self
            .bus(service)
            .runtime()
            .without_relay()
            .state(self.repaired.subscribe());
        let runtime = consumers.into_iter().fold(runtime, Runtime::consumer);
        self.world.start_as_it_is(runtime).await
    }

    pub(super) fn repair(&self) {
        self.repaired.send_replace(true);
    }

    pub(super) async fn publish(&self, event: &impl IntegrationEvent) {
        publish(&self.world.bus, event).await;
    }

    /// Publishes an event, and waits for its consequences.
    pub(super) async fn send(&self, event: &impl IntegrationEvent) {
        self.publish(event).await;
        self.settle().await;
    }

    /// Moves the clock, and waits for the consequences.
    pub(super) async fn pass(&self, time: Duration) {
        self.world.advance(time).await;
        self.settle().await;
    }

    /// Waits until nothing can continue at the clock's time. All consumers must run.
    pub(super) async fn settle(&self) {
        eventually("no work is left", DEADLINE, async || {
            let before = self.stored_in_nats().await?;
            let left = self.world.bus.store().unfinished().await.unwrap();
            // An event can have moved from the outbox to the stream between the first two reads.
            let is_settled = !left.has_work && self.stored_in_nats().await? == before;
            is_settled.then_some(()).ok_or(format!("{left:?}"))
        })
        .await;
    }

    /// Returns the number of messages in the streams. Fails while a consumer has not acknowledged one of them.
    async fn stored_in_nats(&self) -> Result<u64, String> {
        let Some(nats) = &self.world.nats else {
            return Ok(0);
        };
        let streams: Vec<_> = nats.jetstream.streams().try_collect().await.unwrap();
        for info in &streams {
            let stream = nats.jetstream.get_stream(&info.config.name).await.unwrap();
            let consumers: Vec<_> = stream.consumers().try_collect().await.unwrap();
            if let Some(busy) = consumers
                .iter()
                .find(|it| it.num_pending > 0 || it.num_ack_pending > 0)
            {
                return Err(format!(
                    "{}: {}, {}",
                    busy.name, busy.num_pending, busy.num_ack_pending
                ));
            }
        }
        Ok(streams.iter().map(|info| info.state.last_sequence).sum())
    }

    /// Waits until `consumer` has handled `count` messages, and the relay has published all events that are due.
    pub(super) async fn until_published(&self, consumer: &str, count: i64) {
        eventually("the published events", DEADLINE, async || {
            let handled = format!("outbox_inbox WHERE consumer = '{consumer}'");
            self.world.count(&handled).await == count && self.world.count("outbox_event").await == 0
        })
        .await;
    }

    /// Returns the state of a saga of the shop, and whether it has ended.
    pub(super) async fn saga<S: SagaState>(&self, key: &str) -> (S, bool) {
        let snapshot = self.world.bus.saga::<S>(key).await.unwrap().unwrap();
        (snapshot.state, snapshot.is_ended)
    }

    pub(super) async fn details(&self, name: &str, key: &str) -> SagaDetails {
        let saga = SagaRef::new(name, key);
        self.admin("shop").saga(&saga).await.unwrap().unwrap()
    }

    pub(super) async fn letters(&self, service: &str) -> Vec<DeadLetterSummary> {
        let all = MessageFilter::default();
        self.admin(service).dead_letters(&all).await.unwrap()
    }

    /// Asserts that the shop has one dead letter per text, whose error contains that text.
    pub(super) async fn assert_dead(&self, errors: &[&str]) {
        let letters = self.letters("shop").await;
        let has_text = |text: &&str| letters.iter().any(|letter| letter.error.contains(text));
        assert!(
            letters.len() == errors.len() && errors.iter().all(has_text),
            "{letters:#?}"
        );
    }

    /// Replays each letter by its id, because a filter leaves some kinds out.
    pub(super) async fn replay_all(&self, service: &str) {
        let letters = self.letters(service).await;
        let ids = Selection::Ids(letters.iter().map(|letter| letter.id.into()).collect());
        assert!(self.admin(service).replay(ids).await.unwrap());
        self.settle().await;
    }

    /// Returns the shop's problems of the kind `stalled` that concern no consumer and no relay.
    pub(super) async fn stalls(&self) -> Vec<outbox::health::Problem> {
        let mut problems = self.admin("shop").overview().await.problems;
        problems.retain(|problem| problem.code() == "stalled" && problem.component().is_none());
        problems
    }
}
