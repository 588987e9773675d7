//! Delayed events that a transaction cancels or replaces.

use std::{future::poll_fn, sync::Arc, time::Duration};

use futures_util::future::{join_all, try_join_all};
use outbox::{
    Bus, Context, HandlerError, IntegrationEvent, PublishOptions, RelayOptions, SeaOrm,
    Transaction,
    admin::{Action, MessageFilter, MessageState},
    error::{PublishErrorKind, StoreErrorKind},
    handler, handlers,
    relay::Relay,
    store::{Clock, ManualClock},
    testing::Test,
};
use outbox_tests::{Database, Operate, TestDatabase, on_every_database, test_on};
use sea_orm::{ConnectionTrait, DatabaseTransaction, Statement};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};
use uuid::Uuid;

const HOUR: Duration = Duration::from_hours(1);
/// Shorter than any wait for a lock.
const AT_ONCE: Duration = Duration::from_secs(20);

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.overdue")]
struct Overdue(i64);

struct Timers {
    db: TestDatabase,
    store: SeaOrm,
    bus: Bus,
    clock: ManualClock,
}

impl Timers {
    async fn open(db: TestDatabase) -> Self {
        let clock = ManualClock::default();
        let store = SeaOrm::builder(db.connection.clone()).clock(Clock::Manual(clock.clone()));
        let store = store.target("analytics").build().unwrap();
        let bus = Bus::new("shop", store.clone());
        bus.migrate().await.unwrap();
        Self {
            db,
            store,
            bus,
            clock,
        }
    }

    /// Runs the relay once, and returns the numbers of all events that were published so far.
    async fn published(&self) -> Vec<i64> {
        let relay = Relay::new(self.bus.clone(), self.bus.broker());
        // It takes 20 timers at once.
        let relay = relay.with_options(RelayOptions::default().read_batch_size(40));
        let dispatched = timeout(AT_ONCE, relay.dispatch_batch()).await;
        dispatched.expect("the relay does not wait").unwrap();
        let messages = self.bus.store().published().await.unwrap();
        let number = |payload: &[u8]| serde_json::from_slice(payload).unwrap();
        let mut numbers: Vec<i64> = messages.iter().map(|it| number(&it.payload)).collect();
        numbers.sort_unstable();
        numbers
    }

    async fn count(&self, table: &str) -> i64 {
        let (db, sql) = (&self.db.connection, format!("SELECT COUNT(*) FROM {table}"));
        let row = db.query_one_raw(Statement::from_string(db.get_database_backend(), sql));
        row.await.unwrap().unwrap().try_get_by_index(0).unwrap()
    }

    async fn assert_nothing_is_left(&self) {
        assert_eq!(
            (
                self.count("outbox_held WHERE reason <> 'discarded'").await,
                self.count("outbox_timer WHERE held_id NOT IN (SELECT id FROM outbox_held WHERE reason = 'discarded')").await
            ),
            (0, 0)
        );
    }
}

/// Sets a timer for an hour. An empty name is no name.
async fn set_in(bus: &Bus, tx: &Transaction, name: &str, number: i64) -> Uuid {
    let options = PublishOptions::new().delay(HOUR);
    let options = if name.is_empty() {
        options
    } else {
        options.name(name)
    };
    bus.publish_with(tx, &Overdue(number), options)
        .await
        .unwrap()
}

async fn set(bus: &Bus, name: &str, number: i64) -> Uuid {
    let tx = bus.begin().await.unwrap();
    let id = set_in(bus, &tx, name, number).await;
    tx.commit().await.unwrap();
    id
}

async fn cancel(bus: &Bus, timer: impl Into<outbox::TimerRef>) -> bool {
    let tx = bus.begin().await.unwrap();
    let result = bus.cancel(&tx, timer).await.unwrap();
    tx.commit().await.unwrap();
    result.is_cancelled()
}

on_every_database! {
    async fn a_timer_is_cancelled_or_replaced_by_its_own_service(db: TestDatabase) {
        let timers = Timers::open(db).await;
        let (bus, other) = (&timers.bus, &Bus::new("billing", timers.store.clone()));
        let (unnamed, named) = (set(bus, "", 1).await, set(bus, "by-id", 2).await);
        let replaced = set(bus, "replaced", 3).await;
        let kept = set(bus, "kept", 4).await;
        set(bus, "by-name", 5).await;
        set(bus, "by-name ", 6).await;
        set(other, "by-name", 7).await;
        set(bus, "replaced", 8).await;
        set(bus, "early", 9).await;
        set(bus, "by-operator", 10).await;

        assert!(cancel(bus, unnamed).await && cancel(bus, named).await && cancel(bus, "by-name").await);
        assert!(!cancel(bus, named).await && !cancel(bus, "by-id").await && !cancel(bus, replaced).await);
        assert!(!cancel(other, kept).await && !cancel(other, "kept").await);
        let mut filter = MessageFilter::default();
        filter.text = Some("by-operator".to_owned());
        let listed = bus.admin().messages(MessageState::Scheduled, &filter).await.unwrap();
        assert_eq!(listed[0].name.as_deref(), Some("by-operator"));
        assert!(bus.admin().act(Action::Cancel(filter.into())).await.unwrap());

        let tx = bus.begin().await.unwrap();
        assert!(bus.cancel(&tx, "kept").await.unwrap().is_cancelled());
        set_in(bus, &tx, "replaced", 11).await;
        tx.rollback().await.unwrap();

        let tx = bus.begin().await.unwrap();
        bus.publish_with(&tx, &Overdue(12), PublishOptions::new().name("early")).await.unwrap();
        let reserved = bus.publish_with(&tx, &Overdue(13), PublishOptions::new().name("schedule:x")).await;
        assert_eq!(reserved.unwrap_err().kind(), PublishErrorKind::Name);
        tx.commit().await.unwrap();
        assert_eq!(timers.published().await, [12]);

        timers.clock.advance(HOUR);
        assert_eq!(timers.published().await, [4, 6, 7, 8, 12]);
        timers.assert_nothing_is_left().await;
        assert!(!cancel(bus, "kept").await && !cancel(bus, kept).await);
        timers.assert_nothing_is_left().await;
    }

    async fn a_timer_is_cancelled_for_all_targets_or_for_none(db: TestDatabase) {
        let timers = Timers::open(db).await;
        let both = &Bus::builder("shop", timers.store.clone()).route("shop.>", ["default", "analytics"]).build();
        set(both, "cancelled", 1).await;
        set(both, "replaced", 2).await;
        set(both, "late", 3).await;
        let late = set(both, "", 4).await;
        assert!(cancel(&timers.bus, "cancelled").await);
        set(&timers.bus, "replaced", 5).await;
        timers.clock.advance(HOUR);
        assert_eq!(timers.published().await, [3, 4, 5]);
        assert!(!cancel(both, "late").await && !cancel(both, late).await);
        assert_eq!(timers.count("outbox_held WHERE target = 'analytics'").await, 2);
    }

    /// Each thread polls without a pause, so that it gets the connection between two statements of the other one.
    async fn concurrent_calls_of_one_transaction_leave_one_timer(db: TestDatabase) {
        let timers = Timers::open(db).await;
        let tx = Arc::new(timers.bus.begin().await.unwrap());
        for number in 0..20 {
            let calls = [(); 2].map(|()| {
                let (bus, tx) = (timers.bus.clone(), Arc::clone(&tx));
                let mut call = Box::pin(async move { set_in(&bus, &tx, &number.to_string(), number).await });
                tokio::spawn(poll_fn(move |cx| {
                    cx.waker().wake_by_ref();
                    call.as_mut().poll(cx)
                }))
            });
            try_join_all(calls).await.unwrap();
        }
        Arc::into_inner(tx).unwrap().commit().await.unwrap();
        assert_eq!(timers.count("outbox_held").await, 20);
    }

    /// Writers replace one name, and cancel due timers while the relay takes them. Both outcomes occur.
    async fn a_timer_is_either_cancelled_or_published(db: TestDatabase) {
        let timers = Timers::open(db).await;
        let bus = &timers.bus;
        join_all((1001..=1006).map(|number| set(bus, "contended", number))).await;
        assert_eq!(timers.count("outbox_held").await, 1);
        assert!(cancel(bus, "contended").await);

        // The side that has won all timers of a round starts later in the next one. So the two meet on any machine.
        let (mut too_late, mut round, mut lead) = (Vec::new(), 0, 0_i64);
        let after = |millis: i64| sleep(Duration::from_millis(millis.max(0).unsigned_abs()));
        while round < 10 || too_late.is_empty() || too_late.len() as i64 == round * 6 {
            assert!(round < 60, "only one outcome: {too_late:?}");
            let mut all = Vec::new();
            for number in round * 6..round * 6 + 6 {
                all.push((number, set(bus, &number.to_string(), number).await));
            }
            timers.clock.advance(HOUR);
            let cancels = all.chunks(3).map(async |timers| {
                after(lead).await;
                let mut too_late = Vec::new();
                for (number, id) in timers {
                    let by_name = number % 2 == 0;
                    let timer = if by_name { number.to_string().into() } else { outbox::TimerRef::Id(*id) };
                    if !cancel(bus, timer).await {
                        too_late.push(*number);
                    }
                }
                too_late
            });
            let relay = async {
                after(-lead).await;
                timers.published().await
            };
            let late = tokio::join!(join_all(cancels), relay).0.concat();
            round += 1;
            match late.len() {
                0 => lead += 5 * round,
                6 => lead -= 5 * round,
                _ => {}
            }
            too_late.extend(late);
        }
        assert_eq!(timers.published().await, too_late);
        timers.assert_nothing_is_left().await;
    }
}

/// The open transaction has cancelled more due timers than the relay takes at once, and names that do not exist.
async fn an_open_cancellation_stalls_nothing_else(kind: Database) {
    let timers = Timers::open(kind.fresh().await).await;
    let bus = &timers.bus;
    let tx = bus.begin().await.unwrap();
    let mut ids = Vec::new();
    for number in 0..25 {
        ids.push(set_in(bus, &tx, "", number).await);
    }
    tx.commit().await.unwrap();
    let open = bus.begin().await.unwrap();
    open.execute_unprepared("SELECT COUNT(*) FROM outbox_held")
        .await
        .unwrap();
    for id in ids {
        assert!(bus.cancel(&open, id).await.unwrap().is_cancelled());
    }
    // The snapshot of REPEATABLE READ does not have this one.
    set(bus, "new", 25).await;
    assert!(bus.cancel(&open, "new").await.unwrap().is_cancelled());
    for missing in ["a", "m", "z"] {
        assert!(!bus.cancel(&open, missing).await.unwrap().is_cancelled());
    }
    assert!(!bus.cancel(&open, Uuid::max()).await.unwrap().is_cancelled());
    set_in(bus, &open, "own", 999).await;

    timers.clock.advance(Duration::from_secs(1));
    let others = async {
        for (name, number) in [("", 300), ("b", 0), ("b", 301), ("y", 302)] {
            set(bus, name, number).await;
        }
    };
    timeout(AT_ONCE, others)
        .await
        .expect("other names do not wait");
    timers.clock.advance(HOUR);
    assert_eq!(timers.published().await, [300, 301, 302]);

    open.rollback().await.unwrap();
    timers.published().await;
    assert_eq!(
        timers.published().await,
        Vec::from_iter((0..=25).chain(300..=302))
    );
    timers.assert_nothing_is_left().await;
}

test_on!(an_open_cancellation_stalls_nothing_else: postgres, mariadb, mysql);

/// The search has found the timers, and a transaction locks or deletes them before the relay moves them.
async fn the_relay_skips_a_timer_that_is_cancelled_after_its_search(kind: Database) {
    use outbox_core::store::{Lease, RelayStore};
    let timers = Timers::open(kind.fresh().await).await;
    let (bus, store) = (&timers.bus, &timers.store);
    for (name, number) in [("gone", 1), ("locked", 2), ("free", 3)] {
        set(bus, name, number).await;
    }
    timers.clock.advance(HOUR);
    let heads = store.held_due("default", &[], 10).await.unwrap();
    assert!(cancel(bus, "gone").await);
    let open = bus.begin().await.unwrap();
    assert!(bus.cancel(&open, "locked").await.unwrap().is_cancelled());
    let (target, owner) = ("default".to_owned(), Uuid::now_v7());
    let lease = Lease {
        target,
        owner,
        length: HOUR,
        per_minute: 0,
        first_seq: 0,
    };
    assert!(store.acquire("default", owner, HOUR).await.unwrap());
    timeout(AT_ONCE, store.requeue(&lease, &heads))
        .await
        .expect("no wait")
        .unwrap();
    store.release(&lease).await.unwrap();
    open.commit().await.unwrap();
    assert_eq!(timers.published().await, [3]);
}

test_on!(the_relay_skips_a_timer_that_is_cancelled_after_its_search: postgres, mariadb, mysql);

/// The default of these databases is REPEATABLE READ.
async fn an_id_finds_the_current_timer_behind_a_snapshot(kind: Database) {
    let timers = Timers::open(kind.fresh().await).await;
    let bus = &timers.bus;
    let taken = [set(bus, "", 1).await, set(bus, "taken", 2).await];
    let open = bus.begin().await.unwrap();
    open.execute_unprepared("SELECT COUNT(*) FROM outbox_held")
        .await
        .unwrap();
    timers.clock.advance(HOUR);
    assert_eq!(timers.published().await, [1, 2]);
    for id in taken {
        assert!(!bus.cancel(&open, id).await.unwrap().is_cancelled());
    }
    let later = async { [set(bus, "", 3).await, set(bus, "later", 4).await] };
    for id in timeout(AT_ONCE, later).await.expect("no gap is locked") {
        assert!(bus.cancel(&open, id).await.unwrap().is_cancelled());
        assert!(!bus.cancel(&open, id).await.unwrap().is_cancelled());
    }
    open.commit().await.unwrap();
    timers.assert_nothing_is_left().await;
}

test_on!(an_id_finds_the_current_timer_behind_a_snapshot: mariadb, mysql);

/// After a deadlock, each statement would commit alone.
async fn an_ended_transaction_cancels_no_timer(kind: Database) {
    let timers = Timers::open(kind.fresh().await).await;
    let bus = &timers.bus;
    let id = set(bus, "", 1).await;
    set(bus, "named", 2).await;
    let tx = bus.begin().await.unwrap();
    tx.execute_unprepared("ROLLBACK").await.unwrap();
    for result in [bus.cancel(&tx, id).await, bus.cancel(&tx, "named").await] {
        assert_eq!(result.unwrap_err().kind(), StoreErrorKind::TransactionLost);
    }
    assert_eq!(timers.count("outbox_held").await, 2);
}

test_on!(an_ended_transaction_cancels_no_timer: mariadb, mysql);

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.paid")]
struct Paid(i64);

#[handler(consumer = "ordering")]
async fn stop_waiting(
    paid: Paid,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    assert!(
        cx.cancel(tx, format!("overdue-{}", paid.0))
            .await?
            .is_cancelled()
    );
    match paid.0 {
        1 => Ok(()),
        _ => Err(HandlerError::reject("the payment is forged")),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_cancels_a_timer_with_its_effect() {
    let db = Database::Sqlite.fresh().await;
    let test = Test::new(db.connection.clone()).await.unwrap();
    let bus = test.bus();
    let tx = bus.begin().await.unwrap();
    for number in [1, 2] {
        set_in(bus, &tx, &format!("overdue-{number}"), number).await;
        bus.publish(&tx, &Paid(number)).await.unwrap();
    }
    tx.commit().await.unwrap();
    let running = bus
        .runtime()
        .consumer(handlers![stop_waiting])
        .start()
        .await
        .unwrap();
    test.settle_within(HOUR / 2).await.unwrap();
    test.settle().await.unwrap();
    let overdue = test.published::<Overdue>().await.unwrap();
    assert_eq!(overdue.iter().map(|it| it.0).collect::<Vec<_>>(), [2]);
    running.stop().await.unwrap();
}
