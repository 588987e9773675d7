//! `settle` does not return early, and does not jump over work.

use std::time::Duration;

use outbox::{
    Context, DeadKeyPolicy, HandlerError, IntegrationEvent, PublishOptions, RelayOptions, State,
    handler, handlers, health::RelayState, store::ManualClock, testing::Test,
};
use outbox_tests::{
    Operate, Periods, Proxy, TestDatabase, eventually, on_every_database, shorten_periods,
};
use sea_orm::{ConnectionTrait, Database, DatabaseTransaction};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

const HOUR: Duration = Duration::from_hours(1);

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.steps")]
struct Step(u32);

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.entries", key = account)]
struct Entry {
    account: u32,
}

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

/// `Step(n)` publishes `Step(0)` n times, and `Step(0)` takes a second.
#[handler(consumer = "steps")]
async fn fan_out(
    Step(steps): Step,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    if steps == 0 {
        sleep(Duration::from_secs(1)).await;
    }
    for _ in 0..steps {
        cx.publish(tx, &Step(0)).await?;
    }
    Ok(())
}

#[handler(consumer = "steps", max_attempts = 2)]
async fn retry_soon(_: Step) -> Result<(), HandlerError> {
    Err(HandlerError::retry_after("busy", Duration::from_millis(10)))
}

/// The process stands still for longer than the relay's lease, as at a debugger's breakpoint. The test's clock does not move.
#[tokio::test]
async fn a_test_settles_after_its_relay_has_lost_the_lease() {
    const LEASE: Duration = Duration::from_secs(1);
    let db = outbox_tests::Database::Sqlite.fresh().await;
    let test = Test::new(db.connection.clone()).await.unwrap();
    let bus = test.bus();
    let relay = RelayOptions::default().lease_duration(LEASE);
    let running = bus.runtime().relay(relay).start().await.unwrap();
    eventually("the leader", crate::support::shop::DEADLINE, async || {
        let relay = running.health().report().relay;
        relay.is_some_and(|relay| relay.state == RelayState::Leader)
    })
    .await;

    std::thread::sleep(LEASE * 2);
    let tx = bus.begin().await.unwrap();
    bus.publish(&tx, &Step(0)).await.unwrap();
    tx.commit().await.unwrap();
    test.settle().await.unwrap();
    running.stop().await.unwrap();
}

/// A round trip takes longer than the retry's delay. A consumer that fetched after each such delay would never be idle.
#[tokio::test]
async fn the_clock_jumps_to_a_near_retry_with_a_distant_database() {
    let db = outbox_tests::Database::Postgres.fresh().await;
    let proxy = Proxy::start(&db.url).await;
    let distant = Database::connect(proxy.through(&db.url)).await.unwrap();
    let test = Test::new(distant).await.unwrap();
    let bus = test.bus();
    let runtime = bus.runtime().consumer(handlers![retry_soon]);
    let running = Box::pin(runtime.start()).await.unwrap();
    proxy.delay(Duration::from_millis(15));
    let tx = bus.begin().await.unwrap();
    bus.publish(&tx, &Step(0)).await.unwrap();
    tx.commit().await.unwrap();

    test.settle().await.unwrap();

    assert_eq!(test.dead_letters().await.unwrap().len(), 1);
    running.stop().await.unwrap();
}

/// `settle` gives up after some time without progress. Here the backlog is larger than at the start for longer than that.
#[tokio::test]
async fn a_backlog_that_grows_and_then_shrinks_is_progress() {
    shorten_periods(|periods| periods.settle = Duration::from_secs(8));
    let seconds = Periods::current().settle.as_secs() as u32 + 3;
    let db = Database::connect("sqlite::memory:").await.unwrap();
    let test = Test::new(db).await.unwrap();
    let bus = test.bus();
    let runtime = bus.runtime().consumer(handlers![fan_out].concurrency(1));
    let running = Box::pin(runtime.start()).await.unwrap();
    let tx = bus.begin().await.unwrap();
    // With the delay, `settle` sees the single event first.
    let later = PublishOptions::new().delay(HOUR);
    bus.publish_with(&tx, &Step(seconds), later).await.unwrap();
    tx.commit().await.unwrap();
    test.settle().await.unwrap();
    let published = test.published::<Step>().await.unwrap();
    assert_eq!(published.len(), 1 + seconds as usize);
    running.stop().await.unwrap();
}

on_every_database! {
    /// A dead event has blocked its key and is discarded. The relay does not run then, as if it were very slow.
    async fn the_clock_stands_still_until_unblocked_events_are_published(db: TestDatabase) {
        let test = Test::new(db.connection.clone()).await.unwrap();
        let (bus, began) = (test.bus(), test.clock().now());
        let tx = bus.begin().await.unwrap();
        bus.publish(&tx, &Entry { account: 1 }).await.unwrap();
        tx.execute_unprepared(&format!("UPDATE {}outbox_event SET subject = 'shop.*'", test.bus().store().table_prefix())).await.unwrap();
        bus.publish(&tx, &Entry { account: 1 }).await.unwrap();
        tx.commit().await.unwrap();
        let runtime = || bus.runtime().relay(RelayOptions::default().on_dead_event(DeadKeyPolicy::Block));
        let relay = Box::pin(runtime().start()).await.unwrap();
        test.settle().await.unwrap();
        relay.stop().await.unwrap();
        let dead = test.dead_letters().await.unwrap();
        assert!(bus.admin().discard(dead[0].id).await.unwrap());
        let tx = bus.begin().await.unwrap();
        bus.publish_with(&tx, &Step(0), PublishOptions::new().delay(HOUR)).await.unwrap();
        tx.commit().await.unwrap();

        let early = timeout(Duration::from_secs(1), test.settle()).await;
        assert!(early.is_err(), "{early:?}");
        assert_eq!(test.clock().now(), began);

        let relay = Box::pin(runtime().start()).await.unwrap();
        test.settle().await.unwrap();
        assert_eq!(test.published::<Entry>().await.unwrap().len(), 1);
        relay.stop().await.unwrap();
    }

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
