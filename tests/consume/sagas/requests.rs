//! A request gets its first outcome: the handler's reply, or the request's dead letter.

use std::{assert_matches, time::Duration};

use outbox::{
    Bus, Consumer, Context, HandlerError, IntegrationEvent, PendingReply, PublishOptions, Replace,
    ReplyError, ReplyTo, State,
    admin::{MessageFilter, MessageRef},
    handler, handlers, replies,
    saga::{Saga, SagaEntry, SagaState},
};
use outbox_tests::{Database, Operate, TestDatabase, chain, eventually, on_every_database};
use sea_orm::{ConnectionTrait, DatabaseTransaction, TransactionTrait};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::tally::{Desk, Inspected, publish};
use crate::{
    consume::{cell::Cell, jobs::support::on_each_broker, world::World},
    support::shop::{DEADLINE, numbers},
};

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.credit.check", key = cents, reply = CreditChecked)]
pub(super) struct CheckCredit {
    pub(super) cents: i64,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.credit.checked")]
pub(super) struct CreditChecked {
    pub(super) limit: i64,
}

/// A request with another reply.
#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.credit.inspect", reply = Inspected)]
struct Inspect {}

/// While this is `false`, the handler rejects negative amounts.
type Repaired = watch::Receiver<bool>;

#[handler(consumer = "credit")]
async fn check(
    request: CheckCredit,
    tx: &DatabaseTransaction,
    repaired: State<Repaired>,
) -> Result<CreditChecked, HandlerError> {
    let cents = request.cents;
    tx.execute_unprepared(&format!("INSERT INTO effects (number) VALUES ({cents})"))
        .await?;
    if cents < 0 && !*repaired.borrow() {
        return Err(HandlerError::reject("the amount is negative"));
    }
    Ok(CreditChecked { limit: cents * 2 })
}

/// It takes no transaction, so outbox begins one for the reply.
#[handler(consumer = "credit")]
async fn double(request: CheckCredit) -> anyhow::Result<CreditChecked> {
    Ok(CreditChecked {
        limit: request.cents * 2,
    })
}

pub(super) fn credit() -> Consumer {
    handlers![double]
}

/// It only observes the requests, so its failures are no outcome.
#[handler(consumer = "audit")]
async fn audit(_: CheckCredit) -> Result<(), HandlerError> {
    Err(HandlerError::reject("the archive is full"))
}

pub(super) async fn ask(bus: &Bus, cents: i64) -> PendingReply<CheckCredit> {
    let tx = bus.begin().await.unwrap();
    let pending = bus.request(&tx, &CheckCredit { cents }).await.unwrap();
    tx.commit().await.unwrap();
    pending
}

on_each_broker!(a_caller_gets_the_first_outcome_from_another_service);

async fn a_caller_gets_the_first_outcome_from_another_service(cell: Cell) {
    let world = World::open(cell).await;
    let service = |name| Bus::new(name, world.db.connection.clone());
    let (repair, repaired) = watch::channel(false);
    let credit = service("credit");
    let answering = || {
        let runtime = credit.runtime().state(repaired.clone());
        world.start_as_it_is(runtime.consumer(handlers![check]))
    };
    // The answering consumer subscribes and stops, so that the observer fails before the first reply.
    answering().await.stop().await.unwrap();
    let observing = credit.runtime().consumer(
        handlers![audit]
            .independent_of("credit")
            .announce_dead_letters(),
    );
    let mut runtimes = vec![world.start_as_it_is(observing).await];
    for name in ["shop", "depot"] {
        runtimes.push(
            world
                .start_as_it_is(service(name).runtime().consumer(replies![CheckCredit]))
                .await,
        );
    }

    // This process of the shop has no runtime.
    let caller = service("shop");
    let approved = ask(&caller, 21).await;
    eventually(
        "the observer's failure is announced",
        DEADLINE,
        async || {
            world.count("outbox_dead_letter").await == 1 && world.count("outbox_event").await == 0
        },
    )
    .await;
    runtimes.push(answering().await);
    assert_eq!(approved.wait(DEADLINE).await.unwrap().limit, 42);
    assert_eq!(world.effects().await, [21]);
    let refused = ask(&caller, -1).await;
    let is_the_failure = |outcome| matches!(outcome, Err(ReplyError::DeadLetter(dead)) if dead.id == refused.id() && dead.consumer == "credit" && dead.reason == "rejected");
    assert!(is_the_failure(refused.wait(DEADLINE).await));

    repair.send(true).unwrap();
    let admin = credit.admin().broker(world.broker());
    let letter = MessageRef::Message {
        consumer: Some("credit".to_owned()),
        id: refused.id(),
    };
    assert!(admin.replay(letter).await.unwrap());
    world.await_effects(2).await;
    assert_eq!(ask(&caller, 1).await.wait(DEADLINE).await.unwrap().limit, 2);
    eventually("all work is done", DEADLINE, async || {
        world.count("outbox_event").await == 0 && world.is_settled().await
    })
    .await;
    for running in runtimes {
        running.stop().await.unwrap();
    }

    let restarted = service("shop");
    let later = |id| restarted.reply::<CheckCredit>(id);
    assert_eq!(
        later(approved.id()).get().await.unwrap(),
        Some(CreditChecked { limit: 42 })
    );
    assert!(is_the_failure(later(refused.id()).wait(DEADLINE).await));
    let foreign = service("depot")
        .reply::<CheckCredit>(approved.id())
        .get()
        .await;
    assert_matches!(foreign, Err(ReplyError::Unknown(_)));
    assert_eq!(world.count("outbox_saga").await, 3);
    assert_eq!(world.count("outbox_saga WHERE service = 'shop'").await, 3);
}

/// A saga that answers its request after a later message.
#[derive(Default, Serialize, Deserialize, SagaState)]
#[saga(name = "review")]
struct Review {
    callers: Vec<ReplyTo<CheckCredit>>,
}

#[handler(consumer = "reviews")]
async fn begin_review(
    _: CheckCredit,
    review: SagaEntry<Review>,
    caller: ReplyTo<CheckCredit>,
) -> Result<(), HandlerError> {
    let review = review.or_start(Review::default);
    let mut review = review.ok_or(HandlerError::reject("it was reviewed"))?;
    review.callers.push(caller);
    Ok(())
}

#[handler(consumer = "reviews")]
async fn end_review(
    _: Inspected,
    mut review: Saga<Review>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    for caller in &review.callers {
        caller.reply(&cx, tx, &CreditChecked { limit: 9 }).await?;
    }
    review.complete();
    Ok(())
}

on_every_database! {
    async fn a_wait_before_the_commit_fails_at_once(db: TestDatabase) {
        let bus = Bus::new("shop", db.connection.clone());
        bus.migrate().await.unwrap();
        let is_unknown = async |pending: &PendingReply<CheckCredit>| {
            let error = pending.wait(DEADLINE).await.unwrap_err();
            assert!(error.to_string().contains("commit its transaction before you wait"), "{error}");
        };
        let own = bus.begin().await.unwrap();
        let pending = bus.request(&own, &CheckCredit { cents: 1 }).await.unwrap();
        is_unknown(&pending).await;
        own.rollback().await.unwrap();
        is_unknown(&pending).await;

        let plain = db.connection.begin().await.unwrap();
        let pending = bus.request(&plain, &CheckCredit { cents: 1 }).await.unwrap();
        is_unknown(&pending).await;
        plain.commit().await.unwrap();
        assert_eq!(pending.get().await.unwrap(), None);
        let error = pending.wait(Duration::from_millis(50)).await.unwrap_err();
        assert!(error.to_string().contains("replies![..]"), "{error}");
        assert_eq!(numbers(&db.connection, "SELECT COUNT(*) AS number FROM outbox_event").await, [1]);
    }

    async fn a_reply_commits_with_the_effect_of_its_handler(db: TestDatabase) {
        db.connection.execute_unprepared("CREATE TABLE effects (number BIGINT NOT NULL)").await.unwrap();
        let test = outbox::testing::Test::new(db.connection.clone()).await.unwrap();
        let runtime = test.bus().runtime().state(watch::channel(true).1);
        let running = runtime.consumer(handlers![check]).consumer(replies![CheckCredit]).start().await.unwrap();
        test.deliver_twice(true);
        let pending = ask(test.bus(), 4).await;
        test.settle().await.unwrap();
        assert_eq!(test.published::<CreditChecked>().await.unwrap(), [CreditChecked { limit: 8 }]);
        assert_eq!(numbers(&db.connection, "SELECT number FROM effects").await, [4]);
        assert_eq!(pending.wait(DEADLINE).await.unwrap().limit, 8);
        let confused = test.bus().reply::<Inspect>(pending.id()).get().await;
        assert_matches!(confused, Err(ReplyError::OtherType { .. }));
        running.stop().await.unwrap();
    }

    async fn old_outcomes_are_pruned_and_an_open_request_stays(db: TestDatabase) {
        let consumers = || [credit(), replies![CheckCredit, Inspect]];
        let desk = Desk::open(&db, consumers()).await;
        let bus = desk.test.bus().clone();
        let answered = ask(&bus, 1).await;
        let tx = bus.begin().await.unwrap();
        let in_nine_days = PublishOptions::new().delay(Duration::from_hours(9 * 24));
        let delayed = bus.request_with(&tx, &CheckCredit { cents: 2 }, in_nine_days).await.unwrap();
        tx.commit().await.unwrap();
        desk.test.settle_within(Duration::from_hours(2 * 24)).await.unwrap();
        let recent = ask(&bus, 3).await;
        desk.test.settle_within(Duration::from_hours(6 * 24)).await.unwrap();

        let desk = desk.deploy(consumers()).await;
        eventually("the pruning", DEADLINE, async || answered.get().await.is_err()).await;
        assert_eq!(recent.get().await.unwrap(), Some(CreditChecked { limit: 6 }));
        assert_eq!(delayed.get().await.unwrap(), None);
        desk.test.settle().await.unwrap();
        assert_eq!(delayed.get().await.unwrap(), Some(CreditChecked { limit: 4 }));
        desk.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_saga_replies_after_a_later_message() {
    let db = Database::Sqlite.fresh().await;
    let desk = Desk::open(
        &db,
        [handlers![begin_review, end_review], replies![CheckCredit]],
    )
    .await;
    let first = ask(desk.test.bus(), 7).await;
    let second = ask(desk.test.bus(), 7).await;
    desk.test.settle().await.unwrap();
    assert_eq!(first.get().await.unwrap(), None);
    desk.send(&Inspected {
        key: "7".to_owned(),
    })
    .await;
    for pending in [first, second] {
        let reply = pending.get().await.unwrap();
        assert_eq!(reply, Some(CreditChecked { limit: 9 }));
    }
    let refused = ask(desk.test.bus(), 7).await.wait(DEADLINE).await;
    assert_matches!(refused, Err(ReplyError::DeadLetter(_)));
    desk.stop().await;
}

/// A query would wait for the transaction, which has the only connection.
#[tokio::test]
async fn a_wait_before_the_commit_needs_no_connection() {
    let db = sea_orm::Database::connect("sqlite::memory:").await;
    let bus = Bus::new("shop", db.unwrap());
    bus.migrate().await.unwrap();
    let tx = bus.begin().await.unwrap();
    let pending = bus.request(&tx, &Inspect {}).await.unwrap();
    let error = pending.wait(DEADLINE).await.err();
    assert_matches!(error, Some(ReplyError::Unknown(_)));
}

#[handler(consumer = "inspections")]
async fn inspect_at_length(_: Inspect) -> Result<Inspected, HandlerError> {
    let key = "x".repeat(300);
    Ok(Inspected { key })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reply_that_cannot_be_published_fails_its_request_without_a_retry() {
    let db = Database::Sqlite.fresh().await;
    let desk = Desk::open(&db, [handlers![inspect_at_length], replies![Inspect]]).await;
    let bus = desk.test.bus();
    let tx = bus.begin().await.unwrap();
    let pending = bus.request(&tx, &Inspect {}).await.unwrap();
    tx.commit().await.unwrap();
    desk.test.settle().await.unwrap();
    let Err(ReplyError::DeadLetter(dead)) = pending.get().await else {
        panic!("the request has not failed");
    };
    assert_eq!(dead.reason, "rejected");
    desk.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_is_only_published_stores_nothing() {
    let db = sea_orm::Database::connect("sqlite::memory:").await.unwrap();
    let test = outbox::testing::Test::new(db.clone()).await.unwrap();
    let desk = Desk::start(test, [credit().ordered(), replies![CheckCredit]]).await;
    let bus = desk.test.bus();
    publish(bus, &CheckCredit { cents: 1 }).await;
    desk.test.settle().await.unwrap();
    assert_eq!(
        desk.test.published::<CreditChecked>().await.unwrap().len(),
        1
    );
    let rows = format!(
        "SELECT COUNT(*) AS number FROM {}outbox_saga",
        bus.store().table_prefix()
    );
    assert_eq!(numbers(&db, &rows).await, [0]);

    // The transaction has the only connection to this database.
    let tx = bus.begin().await.unwrap();
    let pending = bus.request(&tx, &CheckCredit { cents: 2 }).await.unwrap();
    assert_matches!(pending.wait(DEADLINE).await, Err(ReplyError::Unknown(_)));
    tx.commit().await.unwrap();
    assert_eq!(pending.wait(DEADLINE).await.unwrap().limit, 4);
    desk.stop().await;
}

#[tokio::test]
async fn options_that_would_lose_a_reply_are_refused_by_name() {
    let db = Database::Sqlite.fresh().await;
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    for (consumer, advice) in [
        (
            credit().latest_per_key(Replace::AnyPayload),
            "remove `latest_per_key`",
        ),
        (credit().without_inbox(), "remove `without_inbox`"),
        (credit().on_every_instance(), "`on_every_instance`"),
    ] {
        let error = chain(&bus.runtime().consumer(consumer).start().await.unwrap_err());
        assert!(error.contains(advice), "{error}");
    }
}

/// It sends a signal to its process, so it needs nextest.
#[cfg(feature = "all")]
#[tokio::test(flavor = "multi_thread")]
async fn a_caller_that_waits_is_answered_during_a_stop() {
    use rustix::process::{Signal, getpid, kill_process};

    let db = Database::Sqlite.fresh().await;
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    let runtime = bus
        .runtime()
        .consumer(credit())
        .consumer(replies![CheckCredit]);
    let running = runtime.start().await.unwrap();
    let stopping = running.stopping();
    let mut answer = None;
    let server = async {
        kill_process(getpid(), Signal::TERM)?;
        stopping.await;
        answer = ask(&bus, 1).await.wait(DEADLINE).await.ok();
        Ok::<_, std::io::Error>(())
    };
    assert!(running.serve(server).await.unwrap().relay_released);
    assert_eq!(answer, Some(CreditChecked { limit: 2 }));
}

async fn the_caller_of_a_cancelled_request_gets_a_failure(database: Database) {
    let world = World::open(Cell::of(crate::consume::cell::Mode::Plain, database)).await;
    let service = |name| Bus::new(name, world.db.connection.clone());
    let answering = || world.start_as_it_is(service("credit").runtime().consumer(credit()));
    answering().await.stop().await.unwrap();
    let caller = service("shop");
    let asking = world
        .start_as_it_is(caller.runtime().consumer(replies![CheckCredit]))
        .await;
    let pending = ask(&caller, 21).await;
    eventually("an empty outbox", DEADLINE, async || {
        world.count("outbox_event").await == 0
    })
    .await;

    let all = outbox::admin::Action::Cancel(MessageFilter::default().into());
    assert!(service("credit").admin().act(all).await.unwrap());
    let running = answering().await;
    let outcome = pending.wait(DEADLINE).await;
    assert_matches!(&outcome, Err(ReplyError::Failed(dead)) if dead.reason == "cancelled");
    assert_eq!(world.count("outbox_dead_letter").await, 0);
    running.stop().await.unwrap();
    asking.stop().await.unwrap();
}

outbox_tests::test_on!(the_caller_of_a_cancelled_request_gets_a_failure: postgres, mariadb, mysql, sqlite);
