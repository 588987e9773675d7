//! A restore undoes a cancellation exactly, or says that it cannot.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::{Duration, SystemTime},
};

use outbox::{
    Bus, HandlerError, PublishOptions, Schedule, State,
    admin::{Action, MessageFilter, MessageRef, MessageState, Outcome, SagaRef, Selection},
    handler, handlers,
};
use outbox_tests::{Database, TestDatabase, eventually, on_every_database};
use sea_orm::ConnectionTrait;
use uuid::Uuid;

use super::{
    client::{Client, empty_service},
    confirmations::order_with,
    lists::order_with_key,
};
use crate::support::shop::{Act, DEADLINE, OrderPlaced, Script, Shop, shipping};

const MONTH: Duration = Duration::from_hours(30 * 24);

async fn run(bus: &Bus, action: fn(Selection) -> Action, id: Uuid) -> Outcome {
    bus.admin()
        .run(action(MessageRef::from(id).into()), "ann", "")
        .await
        .unwrap()
}

async fn state_and_time(bus: &Bus, id: Uuid) -> (MessageState, Option<SystemTime>) {
    let status = bus.status(id).await.unwrap();
    (status.of("shipping").state, status.of("shipping").due_at)
}

async fn cancel_by_name(bus: &Bus, name: &str) -> bool {
    let tx = bus.begin().await.unwrap();
    let result = bus.cancel(&tx, name.to_owned()).await.unwrap();
    tx.commit().await.unwrap();
    result.is_cancelled()
}

on_every_database! {
    async fn a_restored_timer_has_its_time_and_its_name(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let bus = &shop.bus;
        let timer = order_with(&shop, 1, "ann", PublishOptions::new().delay(MONTH).name("renew")).await;
        let scheduled = state_and_time(bus, timer).await;
        for _ in 0..2 {
            run(bus, Action::Cancel, timer).await;
            assert_eq!(state_and_time(bus, timer).await, (MessageState::Cancelled, None));
            assert_eq!(run(bus, Action::Restore, timer).await.summary, "1 message restored");
            assert_eq!(state_and_time(bus, timer).await, scheduled);
        }
        assert_eq!(shop.count("outbox_job").await, 0);
        assert!(cancel_by_name(bus, "renew").await);
    }

    /// The application changes three cancelled timers, the last one after the operator has read the plan.
    async fn a_timer_that_the_application_has_withdrawn_does_not_return(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let bus = &shop.bus;
        let named = |name| PublishOptions::new().delay(MONTH).name(name);
        let mut timers = Vec::new();
        for name in ["cancelled", "replaced", "late"] {
            let id = order_with(&shop, 1, "ann", named(name)).await;
            run(bus, Action::Cancel, id).await;
            timers.push(id);
        }
        cancel_by_name(bus, "cancelled").await;
        let successor = order_with(&shop, 2, "ann", named("replaced")).await;

        let plan = bus.admin().plan(Action::Restore(MessageFilter::default().into())).await.unwrap();
        assert!(plan.warnings().concat().contains("leaves out 2 cancelled messages"), "{plan:?}");
        cancel_by_name(bus, "late").await;
        let outcome = bus.admin().apply(&plan, "ann", "").await.unwrap();
        assert_eq!(outcome.summary, "no messages restored, 1 not found or no longer restorable");
        for id in timers {
            assert_eq!(state_and_time(bus, id).await.0, MessageState::Cancelled);
        }
        assert_eq!(state_and_time(bus, successor).await.0, MessageState::Scheduled);
        assert!(cancel_by_name(bus, "replaced").await);
    }

    async fn a_cancelled_period_of_a_schedule_is_named_and_restored(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let admin = shop.bus.admin();
        let yearly = Schedule::cron("yearly", "0 0 1 1 *");
        let running = shop.bus.runtime().schedule(yearly, OrderPlaced { number: 1, customer: None }).start().await.unwrap();
        let timers = async || admin.schedules().await.unwrap().pop().map(|schedule| schedule.timers).unwrap_or_default();
        let timer = eventually("the next period", DEADLINE, async || timers().await.pop()).await;

        let plan = admin.plan(Action::Cancel(timer.clone().into())).await.unwrap();
        assert_eq!(plan.question(), "Cancel the next period of schedule yearly");
        admin.apply(&plan, "ann", "").await.unwrap();
        assert_eq!(timers().await, []);
        let restored = admin.run(Action::Restore(timer.clone().into()), "ann", "").await.unwrap();
        assert_eq!((&*restored.summary, timers().await), ("1 message restored", vec![timer]));
        assert_eq!(shop.count("outbox_schedule WHERE state = 'set'").await, 1);
        running.stop().await.unwrap();
    }

    /// JetStream still has the cancelled orders. If they ran from there, too, order 2 would be both dead and shipped.
    async fn a_restored_job_waits_again_and_runs_once(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let admin = shop.bus.admin().broker(shop.broker.clone());
        let script = Script::new(|number, starts| if (number, starts) == (2, 0) { Act::Reject } else { Act::Ship });
        let (relay, consumer) = (shop.relay(), shop.consumer(&script, shipping()));
        shop.order(0).await;
        shop.await_effects([0]).await;
        consumer.stop().await;
        let ids = [shop.order(1).await, shop.order(2).await, shop.order(3).await];
        shop.await_empty("outbox_event").await;

        let state = async |id| shop.bus.status(id).await.unwrap().of("shipping").clone();
        for (action, expected) in [(Action::Cancel as fn(_) -> _, MessageState::Cancelled), (Action::Restore, MessageState::Waiting)] {
            for id in ids {
                admin.run(action(MessageRef::from(id).into()), "ann", "").await.unwrap();
                assert_eq!(admin.history(&id.into()).await.unwrap().state(), expected);
                assert_eq!(state(id).await.is_cancellation_requested, expected == MessageState::Cancelled);
            }
        }
        admin.run(Action::Cancel(MessageRef::from(ids[2]).into()), "ann", "").await.unwrap();
        let consumer = shop.consumer(&script, shipping());
        shop.await_empty("outbox_dead_letter WHERE state = 'replaying'").await;
        shop.await_settled("shipping").await;
        assert_eq!([1, 2, 3].map(|number| script.starts(number)), [1, 1, 0]);
        assert_eq!(shop.effects().await, [0, 1]);
        for (id, expected) in ids.into_iter().zip([MessageState::Handled, MessageState::Dead, MessageState::Cancelled]) {
            assert_eq!(state(id).await.state, expected);
        }

        // The dead letter is one like any other.
        for (action, expected) in [(Action::Discard as fn(_) -> _, MessageState::Discarded), (Action::Restore, MessageState::Dead)] {
            run(&shop.bus, action, ids[1]).await;
            assert_eq!(state(ids[1]).await.state, expected);
        }
        run(&shop.bus, Action::Replay, ids[1]).await;
        shop.await_effects([0, 1, 2]).await;
        relay.stop().await;
        consumer.stop().await;
    }

    async fn a_restore_does_not_undo_the_cancellation_of_the_application(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let admin = shop.bus.admin().broker(shop.broker.clone());
        let (relay, consumer) = (shop.relay(), shop.consumer(&Script::always_ship(), shipping()));
        shop.order(0).await;
        shop.await_effects([0]).await;
        consumer.stop().await;
        let id = shop.order(1).await;
        shop.await_empty("outbox_event").await;
        admin.run(Action::Cancel(MessageRef::from(id).into()), "ann", "").await.unwrap();
        let tx = shop.bus.begin().await.unwrap();
        let _ = shop.bus.cancel(&tx, id).await.unwrap();
        tx.commit().await.unwrap();

        let plan = admin.plan(Action::Restore(MessageRef::from(id).into())).await.unwrap();
        assert!(plan.is_empty() && plan.warnings().concat().contains("the application has cancelled"), "{plan:?}");
        relay.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_name_of_a_cancelled_timer_is_deleted_with_it() {
    use outbox_core::store::RuntimeStore;
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let mut timers = Vec::new();
    for name in ["erased", "expired"] {
        timers.push(
            order_with(
                &shop,
                1,
                "ann",
                PublishOptions::new().delay(MONTH).name(name),
            )
            .await,
        );
    }
    shop.bus
        .admin()
        .run(Action::Cancel(MessageFilter::default().into()), "ann", "")
        .await
        .unwrap();
    run(&shop.bus, Action::Erase, timers[0]).await;
    assert_eq!(shop.count("outbox_timer").await, 1);

    shop.db
        .connection
        .execute_unprepared("UPDATE outbox_held SET due_at = 0")
        .await
        .unwrap();
    shop.bus.store().prune_history().await.unwrap();
    assert_eq!(shop.count("outbox_timer").await, 0);
}

/// Release 0.1 has overwritten the due time of a cancelled timer.
#[tokio::test(flavor = "multi_thread")]
async fn a_timer_without_its_due_time_is_not_published_by_a_restore() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let timer = order_with(&shop, 1, "ann", PublishOptions::new().delay(MONTH)).await;
    run(&shop.bus, Action::Cancel, timer).await;
    shop.db
        .connection
        .execute_unprepared("UPDATE outbox_held SET scheduled_for = NULL")
        .await
        .unwrap();

    assert_eq!(
        run(&shop.bus, Action::Restore, timer)
            .await
            .irreversible
            .len(),
        1
    );
    assert_eq!(state_and_time(&shop.bus, timer).await.0, MessageState::Dead);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_of_a_saga_shows_the_state_of_its_deadline() {
    use crate::consume::sagas::tally::{Change, changed, opened, publish, tallies};
    let (bus, _db) = empty_service().await;
    let running = bus.runtime().consumer(tallies()).start().await.unwrap();
    publish(&bus, &opened("one")).await;
    publish(
        &bus,
        &changed(
            "one",
            Change::Remind(
                "late".to_owned(),
                Duration::from_mins(179) + Duration::from_secs(50),
            ),
        ),
    )
    .await;
    let deadline = eventually("the deadline", DEADLINE, async || {
        bus.admin()
            .saga(&SagaRef::new("tally", "one"))
            .await
            .unwrap()?
            .summary
            .deadlines
            .pop()
    })
    .await;

    let mut ann = Client::as_admin(bus.admin()).await;
    run(&bus, Action::Cancel, deadline.message_id).await;
    for page in ["/saga?name=tally&key=one", "/sagas"] {
        ann.get(page).await.has(">cancelled<").lacks("in 2 h");
    }
    run(&bus, Action::Restore, deadline.message_id).await;
    ann.get("/saga?name=tally&key=one")
        .await
        .has(">scheduled<")
        .has("in 2 h 5");
    running.stop().await.unwrap();
}

/// The queue keeps the cancelled order, and the restored one must not count as its replacement or its duplicate.
#[tokio::test(flavor = "multi_thread")]
async fn a_restored_job_runs_once_with_the_latest_per_key() {
    let (bus, _db) = empty_service().await;
    let starts = Arc::new(AtomicU32::new(0));
    let start = async || {
        bus.runtime()
            .state(Arc::clone(&starts))
            .consumer(handlers![count].latest_per_key(outbox::Replace::AnyPayload))
            .start()
            .await
            .unwrap()
    };
    start().await.stop().await.unwrap();
    let id = order_with_key(&bus, "ann").await;
    let relay = bus.runtime().start().await.unwrap();
    eventually("an empty outbox", DEADLINE, async || {
        bus.admin().backlog().await.unwrap().pending == 0
    })
    .await;
    relay.stop().await.unwrap();

    run(&bus, Action::Cancel, id).await;
    assert_eq!(
        run(&bus, Action::Restore, id).await.summary,
        "1 message restored"
    );
    let running = start().await;
    eventually("the order", DEADLINE, async || {
        state_and_time(&bus, id).await.0 == MessageState::Handled
    })
    .await;
    running.stop().await.unwrap();
    assert_eq!(starts.load(Ordering::SeqCst), 1);
}

#[handler(consumer = "shipping")]
async fn count(_: OrderPlaced, starts: State<Arc<AtomicU32>>) -> Result<(), HandlerError> {
    starts.fetch_add(1, Ordering::SeqCst);
    Ok(())
}
