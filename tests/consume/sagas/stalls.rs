//! No saga and no request stays open unseen, and pruning removes nothing that is still needed.

use std::time::Duration;

use outbox::{
    Context, Dead, HandlerError, IntegrationEvent,
    admin::{Action, Advice, Component, MessageFilter, SagaRef, Step, View},
    handler, handlers, replies,
    saga::{NewSaga, Saga, SagaState},
};
use outbox_tests::{Operate, TestDatabase, eventually, on_every_database};
use sea_orm::DatabaseTransaction;
use serde::{Deserialize, Serialize};

use super::{
    batch::{
        Batch, BatchCancelled, BatchOrdered, BatchOverdue, MakePart, PATIENCE, PartMade, SLOW,
        batches, fork, give_up, join, make, ordered, workshop,
    },
    fixture::{Fixture, on_direct_brokers},
    tally::{Change, Desk, Tally, changed, opened, publish, tallies, tally},
};
use crate::{
    consume::cell::{Broker, Cell},
    support::shop::DEADLINE,
};

/// This is more than the time after which a deadline or a request counts as late.
const LATER: Duration = Duration::from_mins(2);
const DAY: Duration = Duration::from_hours(24);

on_direct_brokers!(
    a_deadline_that_nothing_handles_is_refused,
    a_renamed_saga_is_stalled,
    a_cancelled_deadline_is_named_in_the_plan_and_is_stalled,
    an_overdue_deadline_names_the_message_that_it_waits_for,
    a_request_that_nothing_will_answer_is_stalled,
    a_saga_without_a_deadline_is_stalled_when_its_step_is_discarded,
    later_discards_hide_no_stalled_saga,
    a_slow_request_of_one_tenant_hides_no_unread_request_of_another,
);

async fn a_deadline_that_nothing_handles_is_refused(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let shop = fixture.start("shop", [handlers![fork, join]]).await;
    fixture.send(&ordered("7", &[1])).await;
    fixture
        .assert_dead(&["sets the deadline `shop.batches.overdue`, and no handler"])
        .await;
    assert_eq!(fixture.world.count("outbox_saga").await, 0);
    fixture.close([shop]).await;
}

async fn a_renamed_saga_is_stalled(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let shop = fixture.start("shop", [tallies()]).await;
    fixture.send(&opened("a")).await;
    assert_eq!(fixture.stalls().await, []);
    fixture
        .world
        .run("UPDATE outbox_saga SET name = 'count'")
        .await;
    let stalls = fixture.stalls().await;
    let summaries = Vec::from_iter(stalls.iter().map(|stall| stall.summary()));
    assert_eq!(
        summaries,
        ["sagas `count` are open, and no handler takes them"]
    );
    fixture
        .world
        .run("UPDATE outbox_saga SET name = 'tally'")
        .await;
    fixture.close([shop]).await;
}

async fn a_cancelled_deadline_is_named_in_the_plan_and_is_stalled(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let runtimes = [
        fixture.start("shop", [batches()]).await,
        fixture.start("factory", [workshop()]).await,
    ];
    fixture.send(&ordered("7", &[SLOW])).await;
    let all = || MessageFilter::default().into();
    let pause = |consumer: &str| Action::Pause(Component::Consumer(consumer.to_owned()));
    for (service, action, warning) in [
        ("shop", Action::Reschedule(all(), LATER), "saga batch 7."),
        (
            "shop",
            Action::Cancel(all()),
            "saga batch 7. A saga that waits",
        ),
        ("shop", pause("batches"), "1 open saga `batch`"),
        (
            "factory",
            Action::DeadLetterNow(all()),
            "saga batch 7 of service shop",
        ),
        (
            "factory",
            pause("workshop"),
            "`batch` of service shop wait for 1 step",
        ),
    ] {
        let plan = fixture.admin(service).plan(action).await.unwrap();
        assert!(plan.warnings().join(" ").contains(warning), "{plan:?}");
    }
    assert!(
        fixture
            .admin("shop")
            .act(Action::Cancel(all()))
            .await
            .unwrap()
    );
    fixture.pass(PATIENCE).await;
    assert_eq!(fixture.stalls().await, []);

    fixture.pass(LATER).await;
    let [stall] = &fixture.stalls().await[..] else {
        panic!("one problem")
    };
    assert_eq!(
        stall.summary(),
        "a deadline of saga `batch` with key `7` is overdue"
    );
    let saga = SagaRef::new("batch", "7");
    assert_eq!(
        Advice::of(stall).step,
        Step::Show(View::SagaDetails(saga.clone()))
    );
    assert!(fixture.details("batch", "7").await.summary.deadlines[0].is_cancelled());
    fixture
        .admin("shop")
        .act(Action::EraseSaga(saga))
        .await
        .unwrap();
    assert_eq!(fixture.stalls().await, []);
    fixture.close(runtimes).await;
}

#[handler(consumer = "batches")]
async fn cancel_later(_: BatchCancelled, _: Saga<Batch>) -> Result<(), HandlerError> {
    Err(HandlerError::unavailable_for("not yet", PATIENCE * 2))
}

async fn an_overdue_deadline_names_the_message_that_it_waits_for(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let shop = fixture
        .start("shop", [handlers![fork, join, give_up, cancel_later]])
        .await;
    fixture.send(&ordered("7", &[])).await;
    fixture
        .send(&BatchCancelled {
            key: "7".to_owned(),
        })
        .await;
    fixture.pass(PATIENCE + LATER).await;
    assert_eq!(fixture.saga("7").await, (Batch::default(), false));
    let [stall] = &fixture.stalls().await[..] else {
        panic!("one problem")
    };
    let text = stall.summary();
    assert!(
        text.contains("consumer `batches` has not finished") && text.contains(BatchCancelled::TYPE),
        "{text}"
    );
    assert!(!text.contains(BatchOverdue::TYPE), "{text}");
    fixture.close([shop]).await;
}

async fn a_saga_without_a_deadline_is_stalled_when_its_step_is_discarded(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let runtimes = [
        fixture
            .start("shop", [handlers![fork, join, ignore_deadline]])
            .await,
        fixture.start("factory", [workshop()]).await,
    ];
    fixture.send(&ordered("7", &[-1])).await;
    let factory = fixture.admin("factory");
    assert!(factory.discard(MessageFilter::default()).await.unwrap());
    assert_eq!(fixture.stalls().await, []);
    fixture.pass(PATIENCE).await;
    let [stall] = &fixture.stalls().await[..] else {
        panic!("one problem")
    };
    assert!(
        stall
            .summary()
            .starts_with("saga `batch` with key `7` has no deadline"),
        "{stall}"
    );

    fixture.repair();
    factory
        .act(Action::Restore(MessageFilter::default().into()))
        .await
        .unwrap();
    fixture.replay_all("factory").await;
    assert_eq!(fixture.saga("7").await, (Batch::with(&[-1]), true));
    fixture.close(runtimes).await;
}

async fn later_discards_hide_no_stalled_saga(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let shop = handlers![fork, join, ignore_deadline];
    let runtimes = [
        fixture.start("shop", [shop]).await,
        fixture.start("factory", [workshop()]).await,
    ];
    fixture.send(&ordered("first", &[-1])).await;
    fixture.send(&ordered("later", &[-1; 60])).await;
    let factory = fixture.admin("factory");
    assert!(factory.discard(MessageFilter::default()).await.unwrap());
    fixture.pass(PATIENCE).await;
    let erase = Action::EraseSaga(SagaRef::new("batch", "later"));
    fixture.admin("shop").act(erase).await.unwrap();
    let stalls = format!("{:?}", fixture.stalls().await);
    assert!(stalls.contains("`first` has no deadline"), "{stalls}");
    fixture.close(runtimes).await;
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.quotes.{tenant}", reply = PartMade)]
struct Quote {
    tenant: String,
}

#[handler(consumer = "quotes")]
async fn quote_slowly(_: Quote) -> Result<PartMade, HandlerError> {
    Err(HandlerError::unavailable_for("not yet", PATIENCE))
}

async fn a_slow_request_of_one_tenant_hides_no_unread_request_of_another(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let quotes = handlers![quote_slowly].subjects(["shop.quotes.a"]);
    let runtimes = [
        fixture.start("shop", [replies![Quote]]).await,
        fixture
            .start("factory", [quotes.global_concurrency(1)])
            .await,
    ];
    let bus = &fixture.world.bus;
    let tx = bus.begin().await.unwrap();
    for tenant in ["a", "b", "c"].map(str::to_owned) {
        let _pending = bus.request(&tx, &Quote { tenant }).await.unwrap();
    }
    tx.commit().await.unwrap();
    fixture.settle().await;
    fixture.pass(LATER).await;
    let [stall] = &fixture.stalls().await[..] else {
        panic!("one problem")
    };
    let text = stall.to_string();
    assert!(
        text.contains("2 requests") && text.contains("no consumer reads `shop.quotes.b`"),
        "{text}"
    );
    fixture.close(runtimes).await;
}

#[handler(consumer = "watchers")]
async fn watch(_: MakePart) -> Result<(), HandlerError> {
    Ok(())
}

async fn a_request_that_nothing_will_answer_is_stalled(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let mut runtimes = vec![fixture.start("shop", [batches()]).await];
    fixture.send(&ordered("7", &[SLOW])).await;
    let bus = &fixture.world.bus;
    let tx = bus.begin().await.unwrap();
    let pending = bus.request(&tx, &make("8", 2)).await.unwrap();
    tx.commit().await.unwrap();
    fixture.settle().await;
    assert_eq!(fixture.stalls().await, []);
    let assert_causes = async |expected: &[&str]| {
        let stalls = fixture.stalls().await;
        let has_cause = |cause: &&str| stalls.iter().any(|stall| stall.to_string().contains(cause));
        assert!(
            stalls.len() == expected.len() && expected.iter().all(has_cause),
            "{stalls:#?}"
        );
    };
    fixture.pass(LATER).await;
    assert_causes(&[
        "which sagas `batch` wait for: no consumer reads `shop.parts.make`",
        "forget-requests",
    ])
    .await;

    runtimes.push(fixture.start("audit", [handlers![watch]]).await);
    if cell.broker == Broker::Database {
        assert_causes(&["let one handler return the reply"; 2]).await;
    }
    runtimes.push(fixture.start("factory", [workshop()]).await);
    fixture.settle().await;
    assert_causes(&["add the request to `.consumer(replies![..])`"]).await;
    let forget = Action::ForgetRequests(MakePart::TYPE.to_owned());
    fixture.admin("shop").act(forget).await.unwrap();
    assert_causes(&[]).await;

    runtimes.push(fixture.start("shop", [replies![MakePart]]).await);
    fixture.settle().await;
    assert_eq!(pending.get().await.unwrap().unwrap().part, 2);
    fixture.close(runtimes).await;
}

on_every_database! {
    async fn pruning_keeps_what_a_letter_a_waiting_message_or_an_open_step_needs(db: TestDatabase) {
        let consumers = || [tallies(), handlers![fork, join, ignore_deadline], handlers![order_spare, miss_spare]];
        let desk = Desk::open(&db, consumers()).await;
        desk.send(&ordered("open", &[1])).await;
        for key in ["old", "dead"] {
            desk.send(&opened(key)).await;
            desk.send(&changed(key, Change::Close)).await;
        }
        desk.send(&changed("dead", Change::Add(1))).await;
        // A letter that blocks its key counts as a waiting message.
        assert!(desk.test.bus().admin().release_key(MessageFilter::default()).await.unwrap());
        let test = desk.stop().await;
        test.clock().advance(5 * DAY);
        let desk = Desk::start(test, consumers()).await;
        desk.send(&opened("waiting")).await;
        desk.send(&changed("waiting", Change::Close)).await;
        let admin = desk.test.bus().admin();
        let test = desk.stop().await;
        let component = Component::Consumer("tallies".to_owned());
        admin.act(Action::Pause(component)).await.unwrap();
        test.clock().advance(6 * DAY);
        publish(test.bus(), &opened("waiting")).await;
        outbox::relay::Relay::new(test.bus(), test.bus().broker()).dispatch_batch().await.unwrap();
        test.clock().advance(3 * DAY);

        let desk = Desk::start(test, consumers()).await;
        let bus = desk.test.bus();
        eventually("the pruning", DEADLINE, async || tally(bus, "old").await.is_none()).await;
        assert!(tally(bus, "dead").await.is_some() && tally(bus, "waiting").await.is_some());
        let open = admin.saga(&SagaRef::new("batch", "open")).await.unwrap().unwrap();
        assert_eq!(open.waits_for[0].count, 1);

        let desk = desk.deploy(consumers().into_iter().chain([handlers![refuse_part]])).await;
        eventually("the failure of the old step ends its saga", DEADLINE, async || {
            desk.test.bus().saga::<Spare>("open").await.unwrap().unwrap().is_ended
        })
        .await;
        desk.stop().await;
    }

    async fn pruning_keeps_what_a_consumer_of_another_runtime_needs(db: TestDatabase) {
        let desk = Desk::open(&db, [tallies(), handlers![audit]]).await;
        for key in ["old", "dead"] {
            desk.send(&opened(key)).await;
            desk.send(&changed(key, Change::Close)).await;
        }
        desk.send(&Audited { key: "dead".to_owned() }).await;
        let test = desk.stop().await;
        test.clock().advance(5 * DAY);
        let desk = Desk::start(test, [tallies(), handlers![audit]]).await;
        desk.send(&opened("waiting")).await;
        desk.send(&changed("waiting", Change::Close)).await;
        let test = desk.stop().await;
        test.clock().advance(6 * DAY);
        publish(test.bus(), &Audited { key: "waiting".to_owned() }).await;
        outbox::relay::Relay::new(test.bus(), test.bus().broker()).dispatch_batch().await.unwrap();
        test.clock().advance(3 * DAY);

        let desk = Desk::start(test, [tallies()]).await;
        let bus = desk.test.bus();
        eventually("the pruning", DEADLINE, async || tally(bus, "old").await.is_none()).await;
        assert!(tally(bus, "dead").await.is_some());
        assert!(tally(bus, "waiting").await.is_some());
        desk.stop().await;
    }
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.audits.requested", key = key)]
struct Audited {
    key: String,
}

#[handler(consumer = "audits")]
async fn audit(_: Audited, _: Saga<Tally>) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "batches")]
async fn ignore_deadline(_: BatchOverdue, _: Saga<Batch>) -> Result<(), HandlerError> {
    Ok(())
}

/// A saga that handles only the failure of its step.
#[derive(Serialize, Deserialize, SagaState)]
#[saga(name = "spare")]
struct Spare {}

#[handler(consumer = "spares")]
async fn order_spare(
    order: BatchOrdered,
    spare: NewSaga<Spare>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    spare.start(Spare {});
    cx.publish(tx, &make(&order.key, 0)).await?;
    Ok(())
}

#[handler(consumer = "spares")]
async fn miss_spare(_: Dead<MakePart>, mut spare: Saga<Spare>) -> Result<(), HandlerError> {
    spare.complete();
    Ok(())
}

#[handler(consumer = "workshop")]
async fn refuse_part(_: MakePart) -> Result<PartMade, HandlerError> {
    Err(HandlerError::reject("the workshop is closed"))
}
