//! A request that ends without reaching its handler gives its asker the failure `cancelled`.

use std::{assert_matches, time::Duration};

use outbox::{
    Bus, Context, HandlerError, IntegrationEvent, PendingReply, PublishOptions, ReplyError,
    Request,
    admin::{Action, MessageFilter, MessageRef},
    error::PublishErrorKind,
    handler, handlers, replies,
    saga::NewSaga,
};
use outbox_tests::{Operate, eventually};
use sea_orm::DatabaseTransaction;
use serde::{Deserialize, Serialize};

use super::{
    batch::{Batch, BatchOrdered, count_failure, join, make, ordered},
    fixture::{Fixture, on_direct_brokers},
    requests::{CheckCredit, CreditChecked, credit},
};
use crate::{
    consume::{cell::Cell, jobs::support::on_each_broker, world::World},
    support::shop::DEADLINE,
};

on_each_broker!(a_request_that_is_never_published_fails_as_cancelled);
on_direct_brokers!(
    the_id_of_a_cancelled_request_is_refused,
    the_failure_of_a_cancelled_request_has_its_dead_subject,
    a_step_that_an_operator_cancels_fails_in_its_saga,
    a_request_that_an_operator_takes_from_its_consumer_fails_as_cancelled,
);

/// It has the subject of `CheckCredit`, and no consumer has a handler for its type.
#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.credit.check", type = "credit.appraise", reply = Appraised)]
struct Appraise {}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.houses.appraise", dead_subject = "shop.appraisals.failed", reply = Appraised)]
struct AppraiseHouse {}

#[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.credit.appraised")]
struct Appraised {}

fn tomorrow() -> PublishOptions {
    PublishOptions::new().delay(Duration::from_hours(24))
}

async fn ask<Q: Request>(bus: &Bus, request: Q, options: PublishOptions) -> PendingReply<Q> {
    let tx = bus.begin().await.unwrap();
    let pending = bus.request_with(&tx, &request, options).await.unwrap();
    tx.commit().await.unwrap();
    pending
}

async fn assert_cancelled<Q: Request<Reply: std::fmt::Debug>>(pending: &PendingReply<Q>) {
    let outcome = pending.wait(DEADLINE).await;
    assert_matches!(&outcome, Err(ReplyError::Failed(dead)) if dead.reason == "cancelled" && dead.id == pending.id());
}

async fn a_request_that_is_never_published_fails_as_cancelled(cell: Cell) {
    let world = World::open(cell).await;
    let bus = world.real_clock_bus();
    let runtime = bus.runtime().consumer(credit());
    let runtime = runtime.consumer(replies![CheckCredit, Appraise]);
    let running = world.start_as_it_is(runtime).await;
    let admin = bus.admin().broker(world.broker());
    let check = async |options| ask(&bus, CheckCredit { cents: 1 }, options).await;

    let by_id = check(tomorrow()).await;
    let by_name = ask(&bus, Appraise {}, tomorrow().name("appraisal")).await;
    let kept = check(tomorrow().name("credit")).await;
    let tx = bus.begin().await.unwrap();
    assert!(bus.cancel(&tx, kept.id()).await.unwrap().is_cancelled());
    tx.rollback().await.unwrap();
    let tx = bus.begin().await.unwrap();
    assert!(bus.cancel(&tx, by_id.id()).await.unwrap().is_cancelled());
    assert!(bus.cancel(&tx, "appraisal").await.unwrap().is_cancelled());
    tx.commit().await.unwrap();
    assert_cancelled(&by_id).await;
    assert_cancelled(&by_name).await;
    assert!(kept.get().await.unwrap().is_none());

    let postponed = check(tomorrow().name("credit")).await;
    let at_once = check(PublishOptions::new().name("credit")).await;
    assert_cancelled(&kept).await;
    assert_cancelled(&postponed).await;
    let reply = at_once.wait(DEADLINE).await.unwrap();
    assert_eq!(reply, CreditChecked { limit: 2 });

    for action in [Action::Discard, Action::Erase] {
        let dead = check(tomorrow()).await;
        let give_up = "UPDATE outbox_held SET reason = 'dead' WHERE reason = 'scheduled'";
        world.run(give_up).await;
        let letter = world.dead_letters().await.remove(0);
        assert!(admin.act(action(letter.id.into())).await.unwrap());
        assert_cancelled(&dead).await;
    }

    let by_operator = check(tomorrow()).await;
    let cancel = Action::Cancel(MessageRef::from(by_operator.id()).into());
    assert!(admin.act(cancel).await.unwrap());
    assert_cancelled(&by_operator).await;
    let restore = Action::Restore(MessageRef::from(by_operator.id()).into());
    assert!(admin.act(restore).await.unwrap());
    assert!(!admin.replay(MessageFilter::default()).await.unwrap());
    running.stop().await.unwrap();
}

async fn the_id_of_a_cancelled_request_is_refused(cell: Cell) {
    let world = World::open(cell).await;
    let bus = &world.bus;
    let check = || CheckCredit { cents: 1 };
    for first in [PublishOptions::new(), tomorrow()] {
        let id = uuid::Uuid::now_v7();
        let with_id = || PublishOptions::new().id(id);
        // This cancellation precedes the request, so the request can be repeated.
        let tx = bus.begin().await.unwrap();
        assert!(!bus.cancel(&tx, id).await.unwrap().is_cancelled());
        tx.commit().await.unwrap();
        let _first = ask(bus, check(), first.id(id)).await;
        let _repeated = ask(bus, check(), with_id()).await;

        let tx = bus.begin().await.unwrap();
        let _cancellation = bus.cancel(&tx, id).await.unwrap();
        let Err(refused) = bus.request_with(&tx, &check(), with_id()).await else {
            panic!("the request is accepted");
        };
        assert_eq!(refused.kind(), PublishErrorKind::ReusedId);
        tx.rollback().await.unwrap();
    }
}

async fn the_failure_of_a_cancelled_request_has_its_dead_subject(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let shop = fixture.start("shop", [replies![AppraiseHouse]]).await;
    let named = || tomorrow().name("appraisal");
    let replaced = ask(&fixture.world.bus, AppraiseHouse {}, named()).await;
    let _later = ask(&fixture.world.bus, AppraiseHouse {}, named()).await;
    assert_cancelled(&replaced).await;
    fixture.close([shop]).await;
}

#[handler(consumer = "batches")]
async fn fork_tomorrow(
    order: BatchOrdered,
    batch: NewSaga<Batch>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    let _batch = batch.start(Batch::default());
    let step = make(&order.key, 1);
    cx.publish_with(tx, &step, tomorrow()).await?;
    Ok(())
}

async fn a_step_that_an_operator_cancels_fails_in_its_saga(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let consumer = handlers![fork_tomorrow, join, count_failure];
    let shop = fixture.start("shop", [consumer]).await;
    fixture.send(&ordered("7", &[])).await;
    let all = Action::Cancel(MessageFilter::default().into());
    assert!(fixture.admin("shop").act(all).await.unwrap());
    fixture.settle().await;
    let (batch, is_ended) = fixture.saga::<Batch>("7").await;
    assert_eq!((batch.failures, is_ended), (1, true));
    fixture.close([shop]).await;
}

#[handler(consumer = "audit")]
async fn observe(_: CheckCredit) -> Result<(), HandlerError> {
    Err(HandlerError::reject("the archive is full"))
}

async fn a_request_that_an_operator_takes_from_its_consumer_fails_as_cancelled(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let world = &fixture.world;
    let shop = fixture
        .start("shop", [replies![CheckCredit, Appraise]])
        .await;
    let admin = fixture.admin("credit");
    let all = MessageFilter::default;
    let until_dead = async |service| {
        let has_letter = async || !fixture.letters(service).await.is_empty();
        world.until("a dead letter", has_letter).await;
    };
    let published = async || {
        let is_empty = async || world.count("outbox_event").await == 0;
        eventually("an empty outbox", DEADLINE, is_empty).await;
    };

    let impatient = credit().unsupported_retry_delay(Duration::from_millis(1));
    let answering = fixture.start("credit", [impatient]).await;
    let dead = ask(&world.bus, Appraise {}, PublishOptions::new()).await;
    until_dead("credit").await;
    assert!(admin.discard(all()).await.unwrap());
    assert_cancelled(&dead).await;
    answering.stop().await.unwrap();

    let waiting = ask(&world.bus, Appraise {}, PublishOptions::new()).await;
    published().await;
    assert!(admin.act(Action::Cancel(all().into())).await.unwrap());
    assert_cancelled(&waiting).await;

    // Nobody waits for an observer, so its discard is no outcome.
    let observing = fixture.start("audit", [handlers![observe].start_at(outbox::StartAt::Now)]);
    let observing = observing.await;
    let removed = ask(&world.bus, CheckCredit { cents: 1 }, PublishOptions::new()).await;
    until_dead("audit").await;
    assert!(fixture.admin("audit").discard(all()).await.unwrap());
    let removal = Action::RemoveConsumer("credit".to_owned());
    admin.act(removal).await.unwrap();
    assert_cancelled(&removed).await;
    let outcome = removed.get().await;
    assert_matches!(&outcome, Err(ReplyError::Failed(dead)) if dead.service == "credit");
    fixture.close([shop, observing]).await;
}
