//! Layers of the tower crate around and inside the inbox.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use outbox::{
    BoxError,
    middleware::{Delivery, DeliveryService},
};
use outbox_tests::{TestDatabase, eventually, on_every_database};
use tokio::sync::Notify;
use tower::{
    Layer, Service, limit::ConcurrencyLimitLayer, load_shed::LoadShedLayer, retry::RetryLayer,
    timeout::error::Elapsed, util::MapFutureLayer,
};

use crate::support::shop::{Act, DEADLINE, Script, Shop, shipping};

#[tokio::test(flavor = "multi_thread")]
async fn a_layer_sees_the_time_out_of_a_handler() {
    use outbox::middleware::{self, DeliveryError, DeliveryErrorKind, Next};

    use super::{
        cell::{Cell, Mode},
        job_service::{Step, jobs},
        world::World,
    };

    const TIMEOUT: Duration = Duration::from_millis(200);
    let world = World::open(Cell::of(Mode::Plain, outbox_tests::Database::Sqlite)).await;
    let (sender, mut seen) = tokio::sync::mpsc::unbounded_channel();
    let report = middleware::from_fn(move |delivery: Delivery, next: Next| {
        let sender = sender.clone();
        async move {
            let result = next.run(delivery).await;
            let error = result
                .as_ref()
                .err()
                .and_then(|it| it.downcast_ref::<DeliveryError>());
            sender.send(error.map(DeliveryError::kind)).unwrap();
            result
        }
    });
    let consumer = Mode::Plain.consumer().layer(report);
    let running = world
        .start_consumer(consumer.options(|options| options.timeout(TIMEOUT).max_attempts(1)))
        .await;
    world.publish(&jobs(1, |_| vec![Step::Hang])).await;
    world.until_dead().await;
    running.stop().await.unwrap();
    assert_eq!(
        seen.try_recv(),
        Ok(Some(DeliveryErrorKind::TimedOut(TIMEOUT)))
    );
}

/// Tries a delivery again at once, each time in a separate transaction.
#[derive(Debug, Clone)]
pub(crate) struct Again(pub(crate) u32);

impl<R> tower::retry::Policy<Delivery, R, BoxError> for Again {
    type Future = std::future::Ready<()>;

    fn retry(
        &mut self,
        _: &mut Delivery,
        result: &mut Result<R, BoxError>,
    ) -> Option<Self::Future> {
        if result.is_ok() || self.0 == 0 {
            return None;
        }
        self.0 -= 1;
        Some(std::future::ready(()))
    }

    fn clone_request(&mut self, delivery: &Delivery) -> Option<Delivery> {
        Some(delivery.clone())
    }
}

/// Is not ready for a while, then fails once, then works.
#[derive(Debug, Clone, Default)]
struct SlowToStart(Arc<AtomicU32>);

impl Layer<DeliveryService> for SlowToStart {
    type Service = SlowToStartService;

    fn layer(&self, inner: DeliveryService) -> SlowToStartService {
        SlowToStartService {
            polls: Arc::clone(&self.0),
            inner,
        }
    }
}

#[derive(Clone)]
struct SlowToStartService {
    polls: Arc<AtomicU32>,
    inner: DeliveryService,
}

impl Service<Delivery> for SlowToStartService {
    type Response = outbox_core::DeliveryOutcome;
    type Error = BoxError;
    type Future = <DeliveryService as Service<Delivery>>::Future;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        match self.polls.fetch_add(1, Ordering::Relaxed) {
            0..=20 => {
                let waker = cx.waker().clone();
                std::thread::spawn(move || {
                    std::thread::sleep(Duration::from_millis(20));
                    waker.wake();
                });
                Poll::Pending
            }
            21 => Poll::Ready(Err("still warming up".into())),
            _ => self.inner.poll_ready(cx),
        }
    }

    fn call(&mut self, delivery: Delivery) -> Self::Future {
        self.inner.call(delivery)
    }
}

/// Drops `handling` as tower's `Timeout` does, as soon as a handler hangs.
async fn time_out<T>(
    handling: impl Future<Output = Result<T, BoxError>>,
    hangs: Arc<Notify>,
) -> Result<T, BoxError> {
    tokio::select! {
        handled = handling => handled,
        () = hangs.notified() => Err(Elapsed::new().into()),
    }
}

on_every_database! {
    /// A retry layer outside the inbox: one effect, one inbox row, one follow-up.
    async fn a_retry_layer_outside_the_inbox_gives_each_try_its_own_transaction(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let script = Script::new(|_, before| if before < 2 { Act::FailAfterTheEffect } else { Act::Ship });
        let relay = shop.relay();
        let consumer = shop.consumer(&script, shipping().options(|options| options.max_attempts(1)).layer(RetryLayer::new(Again(2))));
        shop.order(1).await;
        shop.await_effects([1]).await;
        eventually("the follow-up", DEADLINE, async || shop.stream().await.len() == 2).await;
        assert_eq!(script.starts(1), 3);
        assert_eq!(shop.count("outbox_inbox").await, 1);
        assert!(shop.dead_letters().await.is_empty());
        consumer.stop().await;
        relay.stop().await;
    }

    /// Time-outs inside the transaction lose no slot of a concurrency limit.
    async fn time_outs_inside_the_transaction_lose_no_permit(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let script = Script::new(|number, before| if number <= 10 && before == 0 { Act::Hang } else { Act::Ship });
        let relay = shop.relay();
        // A time-out ends only the handlers that hang. A fixed time would also end healthy ones on a busy machine.
        let hangs = script.hangs();
        let time_out = MapFutureLayer::new(move |handling| time_out(handling, Arc::clone(&hangs)));
        let consumer = shop.consumer(
            &script,
            shipping().layer_in_transaction(time_out).layer_in_transaction(ConcurrencyLimitLayer::new(1)),
        );
        for number in 1..=20 {
            shop.order(number).await;
        }
        shop.await_effects(1..=20).await;
        consumer.stop().await;
        relay.stop().await;
    }

    /// A refusal by an overloaded layer is no attempt; a layer that is slow to start or
    /// fails before it takes a message loses none.
    async fn a_layer_that_is_not_ready_spends_no_attempt(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let script = Script::new(|_, _| Act::Take(Duration::from_millis(20)));
        let relay = shop.relay();
        let consumer = shop.consumer(
            &script,
            shipping()
                .options(|options| options.max_attempts(1))
                .layer(ConcurrencyLimitLayer::new(2))
                .layer(LoadShedLayer::new())
                .layer(SlowToStart::default()),
        );
        for number in 1..=10 {
            shop.order(number).await;
        }
        shop.await_effects(1..=10).await;
        assert!(shop.dead_letters().await.is_empty(), "{:?}", shop.dead_letters().await);
        consumer.stop().await;
        relay.stop().await;
    }
}
