//! Each step of a saga has one outcome, which reaches only that saga.

use outbox::{
    Bus, Context, HandlerError, IntegrationEvent, PublishOptions, State,
    admin::{Action, SagaEffect},
    handler, handlers, replies,
    saga::{NewSaga, Saga, SagaEntry, SagaState},
};
use outbox_tests::{Database, TestDatabase, chain, eventually, on_every_database};
use sea_orm::{DatabaseTransaction, TransactionTrait};
use serde::{Deserialize, Serialize};

use super::{
    batch::{
        Batch, BatchCancelled, BatchOrdered, DELAY, MakePart, PartMade, SLOW, batches, cancel,
        count_failure, fork, give_up, join, make, make_part, ordered, workshop,
    },
    fixture::{Fixture, on_direct_brokers},
    tally::{Desk, publish},
};
use crate::{
    consume::{cell::Cell, jobs::support::on_each_broker, world::World},
    support::shop::DEADLINE,
};

on_direct_brokers!(
    the_outcome_of_a_request_that_was_only_published_reaches_no_saga,
    an_outcome_reaches_only_its_asker,
    a_step_has_one_outcome_and_a_later_reply_is_late,
    a_late_reply_is_a_dead_letter_if_its_handler_takes_only_an_open_saga,
    a_saga_sees_each_message_once_in_two_consumers,
    a_handler_of_a_saga_moves_and_moves_back,
    a_reply_that_is_only_published_is_a_dead_letter_that_names_the_fix,
    a_build_with_the_reply_handler_counts_the_steps_of_a_build_without_it,
    a_reply_for_another_asker_can_start_a_saga_again,
);

/// A second kind of saga, with the keys and the requests of the first.
#[derive(Default, Serialize, Deserialize, SagaState)]
#[saga(name = "sample")]
struct Sample {
    parts: Vec<i64>,
}

#[handler(consumer = "samples")]
async fn take_sample(
    order: BatchOrdered,
    sample: NewSaga<Sample>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    sample.start(Sample::default());
    cx.publish(tx, &make(&order.key, 20)).await?;
    Ok(())
}

#[handler(consumer = "samples")]
async fn keep_sample(made: PartMade, mut sample: Saga<Sample>) -> Result<(), HandlerError> {
    sample.parts.push(made.part);
    Ok(())
}

/// A saga that asks nothing, and counts the parts of all askers.
#[derive(Default, Serialize, Deserialize, SagaState)]
#[saga(name = "statistics")]
struct Statistics {
    parts: u32,
}

#[handler(consumer = "statistics", observes_replies = true, saga_key = |_| "all")]
async fn count_part(_: PartMade, statistics: SagaEntry<Statistics>) -> Result<(), HandlerError> {
    statistics.or_start(Statistics::default).unwrap().parts += 1;
    Ok(())
}

#[handler(consumer = "inspection")]
async fn inspect(_: MakePart) -> Result<(), HandlerError> {
    Err(HandlerError::reject("the inspector is away"))
}

async fn an_outcome_reaches_only_its_asker(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let inspection = handlers![inspect].announce_dead_letters();
    let runtimes = [
        fixture
            .start(
                "shop",
                [
                    batches(),
                    handlers![take_sample, keep_sample],
                    handlers![count_part],
                ],
            )
            .await,
        fixture
            .start("depot", [batches(), replies![MakePart]])
            .await,
        fixture.start("factory", [workshop(), inspection]).await,
    ];
    fixture.send(&ordered("7", &[2, SLOW])).await;
    let depot = fixture.bus("depot");
    let tx = depot.begin().await.unwrap();
    let pending = depot.request(&tx, &make("7", 4)).await.unwrap();
    let _failing = depot.request(&tx, &make("7", -4)).await.unwrap();
    depot
        .publish_all(&tx, &[make("7", 6), make("7", -6)])
        .await
        .unwrap();
    tx.commit().await.unwrap();
    fixture.settle().await;
    assert_eq!(pending.get().await.unwrap().unwrap().part, 4);
    assert_eq!(fixture.saga("7").await, (Batch::with(&[2]), false));

    fixture.repair();
    fixture.pass(DELAY).await;
    assert_eq!(fixture.saga("7").await, (Batch::with(&[2, SLOW]), true));
    assert_eq!(
        depot.saga::<Batch>("7").await.unwrap().unwrap().state,
        Batch::with(&[2, SLOW])
    );
    assert_eq!(fixture.saga::<Sample>("7").await.0.parts, [20]);
    assert_eq!(fixture.saga::<Statistics>("all").await.0.parts, 7);
    assert_eq!(fixture.world.effects().await, [0; 0]);
    fixture.assert_dead(&[]).await;
    fixture.close(runtimes).await;
}

async fn the_outcome_of_a_request_that_was_only_published_reaches_no_saga(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let runtimes = [
        fixture.start("shop", [batches()]).await,
        fixture.start("factory", [workshop()]).await,
    ];
    // Saga 7 has asked nothing yet, and there is no saga 8.
    fixture.send(&ordered("7", &[])).await;
    for (key, part) in [("7", 6), ("7", -6), ("8", 6), ("8", -6)] {
        publish(&fixture.bus("depot"), &make(key, part)).await;
    }
    fixture.settle().await;
    fixture.send(&ordered("8", &[])).await;
    for key in ["7", "8"] {
        assert_eq!(fixture.saga(key).await, (Batch::default(), false));
    }
    fixture.assert_dead(&[]).await;
    fixture.close(runtimes).await;
}

#[handler(consumer = "batches")]
async fn join_open(made: PartMade, mut batch: Saga<Batch>) -> Result<(), HandlerError> {
    batch.done.push(made.part);
    Ok(())
}

async fn a_late_reply_is_a_dead_letter_if_its_handler_takes_only_an_open_saga(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let shop = handlers![fork, join_open, count_failure, give_up];
    let runtimes = [
        fixture.start("shop", [shop]).await,
        fixture.start("factory", [workshop()]).await,
    ];
    fixture.send(&ordered("7", &[-1, SLOW])).await;
    fixture.repair();
    fixture.replay_all("factory").await;
    fixture.assert_dead(&["MaybeEnded"]).await;
    assert!(fixture.saga::<Batch>("7").await.0.done.is_empty());
    fixture.close(runtimes).await;
}

async fn a_step_has_one_outcome_and_a_later_reply_is_late(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let runtimes = [
        fixture.start("shop", [batches()]).await,
        fixture.start("factory", [workshop()]).await,
    ];
    fixture.send(&ordered("7", &[-1, 2, SLOW])).await;
    let waiting = Batch {
        failures: 1,
        ..Batch::with(&[2])
    };
    assert_eq!(fixture.saga::<Batch>("7").await.0, waiting);
    let letter = fixture.letters("factory").await.remove(0);
    let plan = fixture
        .admin("factory")
        .plan(Action::Replay(letter.id.into()))
        .await
        .unwrap();
    assert!(
        plan.warnings()
            .join(" ")
            .contains("saga batch 7 of service shop"),
        "{plan:?}"
    );

    fixture.replay_all("factory").await;
    fixture.repair();
    fixture.replay_all("factory").await;
    assert_eq!(fixture.saga("7").await, (waiting, false));
    assert_eq!(fixture.world.effects().await, [999]);
    let details = fixture.details("batch", "7").await;
    let effects = Vec::from_iter(details.messages.iter().map(|message| message.effect));
    assert_eq!(effects[3..], [SagaEffect::Dropped, SagaEffect::Late]);
    assert_eq!(details.messages[0].describe_sent(), "3 × shop.parts.make");
    let request = details.waits_for[0].oldest.unwrap();
    let history = fixture
        .world
        .admin()
        .history(&request.into())
        .await
        .unwrap();
    assert_eq!(
        history.event_type.as_ref(),
        Some(&details.waits_for[0].event_type)
    );
    let [steps] = &details.waits_for[..] else {
        panic!("{details:?}")
    };
    assert_eq!(
        (&*steps.event_type, steps.count, details.summary.open_steps),
        (MakePart::TYPE, 1, 1)
    );

    fixture.pass(DELAY).await;
    assert!(fixture.saga::<Batch>("7").await.1);
    fixture.assert_dead(&[]).await;
    fixture.close(runtimes).await;
}

/// A new consumer reads the stream from its beginning.
async fn a_saga_sees_each_message_once_in_two_consumers(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let factory = fixture.start("factory", [workshop()]).await;
    let first = fixture.start("shop", [batches()]).await;
    fixture.send(&ordered("7", &[2])).await;
    fixture.send(&ordered("7", &[-1, 4, SLOW])).await;
    fixture.repair();
    fixture.replay_all("factory").await;
    let before = fixture.saga::<Batch>("7").await;
    first.stop().await.unwrap();

    let second = fixture
        .start("shop", [batches(), batches().named("moved")])
        .await;
    fixture.settle().await;
    assert_eq!(fixture.saga("7").await, before);
    fixture.pass(DELAY).await;
    assert_eq!(
        fixture.saga("7").await,
        (
            Batch {
                failures: 1,
                ..Batch::with(&[4, SLOW])
            },
            true
        )
    );
    assert_eq!(fixture.world.effects().await, [999]);
    fixture.assert_dead(&[]).await;
    fixture.close([factory, second]).await;
}

/// The entries of the old build's processes are pruned during the move.
async fn a_handler_of_a_saga_moves_and_moves_back(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let divided = || {
        let only_join = handlers![join].named("moved").moved_from("batches");
        [handlers![fork, count_failure, give_up, cancel], only_join]
    };
    let until_joined = async |key: &str| {
        fixture.publish(&ordered(key, &[2, 4])).await;
        eventually("the saga's end", DEADLINE, async || {
            let saga = fixture.bus("shop").saga::<Batch>(key).await.unwrap();
            saga.is_some_and(|saga| saga.is_ended)
        })
        .await;
        assert_eq!(fixture.saga(key).await, (Batch::with(&[2, 4]), true));
    };
    let factory = fixture.start("factory", [workshop()]).await;
    let old = fixture.start("shop", [batches()]).await;
    until_joined("before").await;
    let new = fixture.start("shop", divided()).await;
    until_joined("beside").await;
    old.stop().await.unwrap();
    fixture.world.run("DELETE FROM outbox_process").await;
    until_joined("after").await;
    new.stop().await.unwrap();
    let old = fixture.start("shop", [batches()]).await;
    until_joined("rolled back").await;
    let new = fixture.start("shop", divided()).await;
    old.stop().await.unwrap();
    until_joined("again").await;
    assert!(fixture.world.effects().await.is_empty());
    fixture.assert_dead(&[]).await;
    fixture.close([factory, new]).await;
}

#[handler(consumer = "workshop")]
async fn publish_part(
    request: MakePart,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    let made = PartMade {
        key: Some(request.key),
        part: request.part,
    };
    cx.publish(tx, &made).await?;
    Ok(())
}

async fn a_reply_that_is_only_published_is_a_dead_letter_that_names_the_fix(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let shop = fixture
        .start("shop", [batches(), handlers![publish_part]])
        .await;
    fixture.send(&ordered("7", &[2])).await;
    assert_eq!(fixture.saga("7").await, (Batch::default(), false));
    fixture
        .assert_dead(&["let the request's handler return the reply"])
        .await;
    fixture.close([shop]).await;
}

/// Unlike `fork`, it does not count its steps.
#[handler(consumer = "batches")]
async fn only_fork(
    order: BatchOrdered,
    batch: NewSaga<Batch>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    batch.start(Batch::default());
    for part in &order.parts {
        cx.publish(tx, &make(&order.key, *part)).await?;
    }
    Ok(())
}

#[handler(consumer = "eager")]
async fn fork_and_join(
    order: BatchOrdered,
    sample: NewSaga<Sample>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    let mut sample = sample.start(Sample::default());
    cx.publish(tx, &make(&order.key, 20)).await?;
    if sample.open_steps() == 0 {
        sample.complete();
    }
    Ok(())
}

async fn a_build_with_the_reply_handler_counts_the_steps_of_a_build_without_it(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let runtimes = [
        fixture
            .start("shop", [handlers![only_fork], handlers![fork_and_join]])
            .await,
        fixture
            .start("shop", [handlers![join].named("replies")])
            .await,
        fixture.start("factory", [workshop()]).await,
    ];
    fixture.send(&ordered("7", &[2, 1, SLOW])).await;
    assert_eq!(fixture.saga("7").await, (Batch::with(&[1, 2]), false));
    fixture.repair();
    fixture.pass(DELAY).await;
    assert_eq!(fixture.saga("7").await, (Batch::with(&[1, 2, SLOW]), true));
    fixture
        .assert_dead(&["`open_steps`, which cannot count its requests"])
        .await;
    fixture.close(runtimes).await;
}

#[handler(consumer = "shipping")]
async fn ship(made: PartMade, sample: SagaEntry<Sample>) -> Result<(), HandlerError> {
    let parts = vec![made.part];
    match sample {
        SagaEntry::New(sample) => sample.start(Sample { parts }).complete(),
        SagaEntry::Ended(sample) => sample.start_again(Sample { parts }).complete(),
        SagaEntry::Open(_) | SagaEntry::Late => {
            return Err(HandlerError::reject("it has not ended"));
        }
    }
    Ok(())
}

async fn a_reply_for_another_asker_can_start_a_saga_again(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let shop = fixture
        .start("shop", [batches(), workshop(), handlers![ship]])
        .await;
    for part in [2, 4] {
        fixture.send(&ordered("7", &[part])).await;
        assert_eq!(fixture.saga::<Sample>("7").await.0.parts, [part]);
    }
    fixture.close([shop]).await;
}

/// Publishes a step in each possible way. The last nested transaction rolls back.
#[handler(consumer = "batches")]
async fn fork_in_each_way(
    order: BatchOrdered,
    batch: NewSaga<Batch>,
    bus: State<Bus>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    let part = |part| make(&order.key, part);
    bus.publish(tx, &part(1)).await?;
    batch.start(Batch::default());
    bus.publish_all(tx, &Vec::from_iter((100..700).map(part)))
        .await?;
    bus.publish_checked(tx, &part(2)).await?;
    let options = PublishOptions::new().id(uuid::Uuid::now_v7()).delay(DELAY);
    let delayed = cx.publish_with(tx, &part(3), options.clone()).await?;
    let cancelled = chain(&cx.cancel(tx, delayed).await.unwrap_err());
    assert!(cancelled.contains("is the step of a saga"), "{cancelled}");
    let named = cx
        .publish_with(tx, &part(3), PublishOptions::new().name("next"))
        .await;
    assert!(named.unwrap_err().to_string().contains("remove the name"));
    let repeated = cx.publish_with(tx, &part(3), options).await.unwrap_err();
    assert!(repeated.to_string().contains("give each request a new id"));
    let _pending = bus.request(tx, &part(4)).await?;
    let kept = tx.begin().await?;
    cx.publish(&kept, &part(5)).await?;
    kept.commit().await?;
    let undone = tx.begin().await?;
    cx.publish(&undone, &part(6)).await?;
    Ok(undone.rollback().await?)
}

on_every_database! {
    async fn each_way_to_publish_makes_a_step_unless_it_is_rolled_back(db: TestDatabase) {
        let test = outbox::testing::Test::new(db.connection.clone()).await.unwrap();
        let bus = test.bus();
        let runtime = bus.runtime().state(bus.clone()).consumer(handlers![fork_in_each_way, join]);
        let running = runtime.start().await.unwrap();
        publish(bus, &ordered("7", &[])).await;
        test.settle().await.unwrap();
        assert_eq!(test.dead_letters().await.unwrap(), []);
        let saga = bus.admin().saga(&outbox::admin::SagaRef::new("batch", "7")).await.unwrap().unwrap();
        assert_eq!((saga.summary.open_steps, saga.waits_for[0].count), (605, 605));
        assert_eq!(test.published::<MakePart>().await.unwrap().len(), 605);
        running.stop().await.unwrap();
    }
}

#[handler(consumer = "others")]
async fn cancel_too(_: BatchCancelled, _: Saga<Batch>) -> Result<(), HandlerError> {
    Ok(())
}

#[tokio::test]
async fn two_handlers_of_which_only_one_can_count_are_refused() {
    let db = Database::Sqlite.fresh().await;
    let desk = Desk::open(&db, []).await;
    for (second, advice) in [
        (
            handlers![make_part].named("second"),
            "let one of them return `()`",
        ),
        (handlers![cancel_too], "join the two functions"),
    ] {
        let runtime = desk
            .test
            .bus()
            .runtime()
            .state(tokio::sync::watch::channel(true).1);
        let runtime = runtime
            .consumer(handlers![fork, join, count_failure, give_up, cancel])
            .consumer(workshop());
        let error = chain(&runtime.consumer(second).start().await.unwrap_err());
        assert!(error.contains(advice), "{error}");
    }
    desk.stop().await;
}

/// No stream stores the subject of its announcements, and no queue wants it.
#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.parts.test", key = key, reply = PartMade, dead_subject = "nowhere.parts")]
struct TestPart {
    key: String,
    part: i64,
}

#[handler(consumer = "tests")]
async fn test_part(request: TestPart) -> Result<PartMade, HandlerError> {
    match request.part {
        ..0 => Err(HandlerError::reject("the part is broken")),
        part => Ok(PartMade {
            key: Some(request.key),
            part,
        }),
    }
}

#[handler(consumer = "results")]
async fn note_result(made: PartMade, tx: &DatabaseTransaction) -> Result<(), sea_orm::DbErr> {
    super::batch::write_effect(tx, made.part).await
}

on_each_broker!(an_announcement_that_the_broker_does_not_take_blocks_no_event);

async fn an_announcement_that_the_broker_does_not_take_blocks_no_event(cell: Cell) {
    let world = World::open(cell).await;
    let bus = world.real_clock_bus();
    let runtime = bus
        .runtime()
        .consumer(
            handlers![test_part]
                .ordered()
                .on_dead_event(outbox::DeadKeyPolicy::Skip),
        )
        .consumer(handlers![note_result].ordered());
    let running = world.start_as_it_is(runtime).await;
    // The first announcement opens the circuit of its subject, and the later ones find it open.
    for round in [[-1, 1, -2, 2], [-3, 3, -4, 4]] {
        for part in round {
            publish(
                &bus,
                &TestPart {
                    key: "7".to_owned(),
                    part,
                },
            )
            .await;
        }
        world.await_effects(round[3]).await;
    }
    assert_eq!(world.effects().await, [1, 2, 3, 4]);
    running.stop().await.unwrap();

    // Another leader finds the announcements in the tables.
    let running = world
        .start_as_it_is(bus.runtime().consumer(handlers![note_result].ordered()))
        .await;
    publish(
        &bus,
        &PartMade {
            key: Some("7".to_owned()),
            part: 5,
        },
    )
    .await;
    eventually("the next event of the key", DEADLINE, async || {
        world.count("effects").await == 5
    })
    .await;
    running.stop().await.unwrap();
}
