//! `settle` does not return early, and does not jump over work.

use std::time::Duration;

use outbox::{
    Context, HandlerError, IntegrationEvent, PublishOptions, State, handler, handlers,
    store::ManualClock, testing::Test,
};
use outbox_tests::{TestDatabase, on_every_database};
use sea_orm::DatabaseTransaction;
use serde::{Deserialize, Serialize};
use tokio::{sync::mpsc, time::timeout};

const HOUR: Duration = Duration::from_hours(1);

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.steps")]
struct Step(u32);

/// The number of each step, and the clock's time at which it was handled.
#[derive(Clone)]
struct Seen(
    ManualClock,
    mpsc::UnboundedSender<(u32, std::time::SystemTime)>,
);

#[handler(consumer = "steps")]
async fn count_down(
    Step(left): Step,
    tx: &DatabaseTransaction,
    cx: Context,
    State(Seen(clock, seen)): State<Seen>,
) -> Result<(), HandlerError> {
    seen.send((left, clock.now()))?;
    if left > 0 {
        cx.publish(tx, &Step(left - 1)).await?;
    }
    Ok(())
}

on_every_database! {
    /// The consumer does not run at first, as if it were very slow.
    async fn the_clock_moves_only_when_all_work_is_done(db: TestDatabase) {
        let test = Test::new(db.connection.clone()).await.unwrap();
        let (bus, began) = (test.bus(), test.clock().now());
        let (sender, mut seen) = mpsc::unbounded_channel();
        let runtime = || bus.runtime().state(Seen(test.clock().clone(), sender.clone())).consumer(handlers![count_down]);
        Box::pin(runtime().start()).await.unwrap().stop().await.unwrap();
        let tx = bus.begin().await.unwrap();
        bus.publish(&tx, &Step(15)).await.unwrap();
        for (step, delay) in [(5, HOUR), (0, 3 * HOUR)] {
            bus.publish_with(&tx, &Step(step), PublishOptions::new().delay(delay)).await.unwrap();
        }
        tx.commit().await.unwrap();

        let relay = Box::pin(bus.runtime().start()).await.unwrap();
        let early = timeout(Duration::from_secs(1), test.settle_within(2 * HOUR)).await;
        assert!(early.is_err(), "{early:?}");
        assert_eq!(test.clock().now(), began);
        relay.stop().await.unwrap();

        let running = Box::pin(runtime().start()).await.unwrap();
        test.settle_within(2 * HOUR).await.unwrap();
        assert_eq!(test.clock().now(), began + 2 * HOUR);
        let at = |time| move |step| (step, began + time);
        let expected = (0..=15).rev().map(at(Duration::ZERO)).chain((0..=5).rev().map(at(HOUR)));
        let handled: Vec<_> = std::iter::from_fn(|| seen.try_recv().ok()).collect();
        assert_eq!(handled, Vec::from_iter(expected));

        test.settle().await.unwrap();
        assert_eq!(seen.try_recv(), Ok((0, began + 3 * HOUR)));
        running.stop().await.unwrap();
    }
}
