//! The outcome that a caller reads is what has happened.

use std::assert_matches;

use outbox::{
    Bus, Context, Envelope, HandlerError, IntegrationEvent, PendingReply, PublishOptions,
    ReplyError, ReplyTo,
    admin::{Action, SagaRef},
    error::{PublishError, PublishErrorKind},
    handler, handlers, replies,
    saga::{Saga, SagaEntry, SagaState},
    testing::Test,
};
use outbox_tests::{Database, Operate, TestDatabase, eventually, on_every_database};
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbErr};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use uuid::Uuid;

use super::{
    batch::{MakePart, PartMade, make, make_part, workshop, write_effect},
    fixture::{Fixture, on_direct_brokers},
    tally::Desk,
};
use crate::{consume::cell::Cell, support::shop::DEADLINE};

on_direct_brokers!(
    a_failure_stays_the_outcome_while_its_request_is_a_dead_letter,
    a_request_with_the_id_of_another_is_a_repetition_or_an_error,
    a_saga_gives_each_request_one_outcome,
);

async fn ask(
    bus: &Bus,
    request: &MakePart,
    options: PublishOptions,
) -> Result<PendingReply<MakePart>, PublishError> {
    let tx = bus.begin().await.unwrap();
    let pending = bus.request_with(&tx, request, options).await;
    tx.commit().await.unwrap();
    pending
}

#[handler(consumer = "parts")]
async fn note_part(made: Envelope<PartMade>, tx: &DatabaseTransaction) -> Result<(), DbErr> {
    write_effect(tx, made.correlation_id.parse().unwrap_or(made.payload.part)).await
}

async fn a_request_with_the_id_of_another_is_a_repetition_or_an_error(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let shop = fixture
        .start(
            "shop",
            [workshop(), replies![MakePart], handlers![note_part]],
        )
        .await;
    let bus = &fixture.world.bus;
    let options = PublishOptions::new().id(Uuid::now_v7());
    let request = make("7", -1);
    let (first, second) = tokio::join!(
        ask(bus, &request, options.clone()),
        ask(bus, &request, options.clone())
    );
    fixture.settle().await;
    fixture.repair();
    let third = ask(bus, &request, options.clone()).await;
    fixture.settle().await;
    for pending in [first, second, third] {
        assert_matches!(pending.unwrap().get().await, Err(ReplyError::DeadLetter(_)));
    }
    let other = ask(bus, &make("7", 2), options).await.unwrap_err();
    assert_eq!(other.kind(), PublishErrorKind::ReusedId);
    fixture.settle().await;
    assert_eq!(fixture.world.effects().await, [0; 0]);
    fixture.close([shop]).await;
}

async fn a_failure_stays_the_outcome_while_its_request_is_a_dead_letter(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let bus = &fixture.world.bus;
    let shop = fixture
        .start("shop", [workshop(), replies![MakePart]])
        .await;
    let options = PublishOptions::new().id(Uuid::now_v7());
    let _failed = ask(bus, &make("7", -1), options.clone()).await.unwrap();
    let _replied = ask(bus, &make("7", 1), PublishOptions::new()).await;
    fixture.settle().await;
    shop.stop().await.unwrap();
    let eight_days = std::time::Duration::from_hours(8 * 24);
    fixture.world.advance(eight_days).await;

    let shop = fixture
        .start("shop", [workshop(), replies![MakePart]])
        .await;
    eventually("the pruning", DEADLINE, async || {
        fixture.world.count("outbox_saga").await < 2
    })
    .await;
    let again = ask(bus, &make("7", -1), options).await.unwrap();
    fixture.settle().await;
    assert_matches!(again.get().await, Err(ReplyError::DeadLetter(_)));
    fixture.close([shop]).await;
}

#[derive(Default, Serialize, Deserialize, SagaState)]
#[saga(name = "approval")]
struct Approval {
    askers: Vec<ReplyTo<MakePart>>,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.approvals.decided", key = key)]
struct Decided {
    key: String,
}

#[handler(consumer = "approvals")]
async fn take(
    _: MakePart,
    asker: ReplyTo<MakePart>,
    approval: SagaEntry<Approval>,
) -> Result<(), HandlerError> {
    if let Some(mut approval) = approval.or_start(Approval::default) {
        approval.askers.push(asker);
    }
    Ok(())
}

/// Answers the first asker twice, fails the second, and forgets the others.
#[handler(consumer = "approvals")]
async fn decide(
    _: Decided,
    mut approval: Saga<Approval>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    for part in [1, 2] {
        approval.askers[0]
            .reply(&cx, tx, &PartMade { key: None, part })
            .await?;
    }
    approval.askers[1].fail(&cx, tx, "too expensive").await?;
    approval.complete();
    Ok(())
}

async fn a_saga_gives_each_request_one_outcome(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let shop = fixture
        .start(
            "shop",
            [
                handlers![take, decide],
                replies![MakePart],
                handlers![note_part],
            ],
        )
        .await;
    let ask = async |key| {
        let options = PublishOptions::new().correlation_id("42");
        let pending = ask(&fixture.world.bus, &make(key, 0), options)
            .await
            .unwrap();
        fixture.settle().await;
        pending
    };
    let failure = async |pending: &PendingReply<MakePart>| match pending.get().await {
        Err(ReplyError::Failed(failure)) => (failure.reason, failure.error),
        other => panic!("{other:?}"),
    };
    let askers = [
        ask("7").await,
        ask("7").await,
        ask("7").await,
        ask("erased").await,
    ];
    assert_eq!(
        fixture.details("approval", "7").await.unanswered_requests,
        3
    );
    fixture
        .send(&Decided {
            key: "7".to_owned(),
        })
        .await;
    let erase = Action::EraseSaga(SagaRef::new("approval", "erased"));
    fixture.admin("shop").act(erase).await.unwrap();
    let after_the_end = ask("7").await;

    assert_eq!(askers[0].get().await.unwrap().unwrap().part, 1);
    assert_eq!(
        fixture.world.effects().await,
        [42],
        "one reply, with the request's correlation id"
    );
    assert_eq!(
        failure(&askers[1]).await,
        ("failed".to_owned(), Some("too expensive".to_owned()))
    );
    for forgotten in [&askers[2], &askers[3], &after_the_end] {
        assert_eq!(failure(forgotten).await, ("saga-ended".to_owned(), None));
    }
    assert_eq!(
        fixture
            .world
            .count("outbox_saga WHERE status = 'taken'")
            .await,
        0
    );
    fixture.assert_dead(&[]).await;
    fixture.close([shop]).await;
}

#[handler(consumer = "workshop")]
async fn make_in_transaction(
    request: MakePart,
    _: &DatabaseTransaction,
    repaired: outbox::State<super::fixture::Repaired>,
) -> Result<PartMade, HandlerError> {
    let made = PartMade {
        key: None,
        part: request.part,
    };
    let is_repaired = *repaired.borrow();
    is_repaired
        .then_some(made)
        .ok_or(HandlerError::reject("the part is broken"))
}

on_every_database! {
    async fn a_copy_of_a_failed_request_does_not_run(db: TestDatabase) {
        for consumer in [handlers![make_part], handlers![make_in_transaction]] {
            let test = Test::new(db.connection.clone()).await.unwrap();
            let (repair, repaired) = watch::channel(false);
            let runtime = test.bus().runtime().state(repaired).consumer(consumer).consumer(replies![MakePart]);
            let running = runtime.start().await.unwrap();
            let pending = ask(test.bus(), &make("7", -1), PublishOptions::new()).await.unwrap();
            test.settle().await.unwrap();
            repair.send_replace(true);
            let copy = test.bus().store().published().await.unwrap().remove(0);
            test.send(&copy.subject, copy.headers, copy.payload).await.unwrap();
            test.settle().await.unwrap();
            assert_matches!(pending.get().await, Err(ReplyError::DeadLetter(_)));
            assert_eq!(test.published::<PartMade>().await.unwrap().len(), 0);
            assert_eq!(test.published::<outbox::Dead<MakePart>>().await.unwrap().len(), 1);

            let letter = test.dead_letters().await.unwrap().remove(0);
            assert!(test.bus().admin().replay(letter.id).await.unwrap());
            test.settle().await.unwrap();
            assert_eq!(test.published::<PartMade>().await.unwrap().len(), 1);
            running.stop().await.unwrap();
        }
    }
}

/// The transaction stands for a copy of the request that runs in another process, and succeeds.
#[tokio::test(flavor = "multi_thread")]
async fn a_failure_is_not_announced_while_a_copy_of_the_request_succeeds() {
    let fixture = Fixture::open(Cell::of(
        crate::consume::cell::Mode::Plain,
        Database::Postgres,
    ))
    .await;
    let id = Uuid::now_v7();
    let request = make("7", -1);
    let key = outbox_core::store::MessageKey::new(
        id,
        "shop",
        MakePart::TYPE,
        &serde_json::to_vec(&request).unwrap(),
    );
    let copy = sea_orm::TransactionTrait::begin(&fixture.world.db.connection)
        .await
        .unwrap();
    let inbox_row = format!(
        "INSERT INTO outbox_inbox (message_id, consumer, fingerprint, processed_at) \
         VALUES ('{id}', 'shop.workshop', '{}', now())",
        key.fingerprint()
    );
    copy.execute_unprepared(&inbox_row).await.unwrap();
    let shop = fixture
        .start("shop", [workshop(), replies![MakePart]])
        .await;
    let pending = ask(&fixture.world.bus, &request, PublishOptions::new().id(id))
        .await
        .unwrap();
    let waiting =
        "pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";
    eventually("the letter waits, or is stored", DEADLINE, async || {
        fixture.world.count(waiting).await + fixture.world.count("outbox_dead_letter").await > 0
    })
    .await;
    copy.commit().await.unwrap();
    fixture
        .world
        .until("the message is settled", async || {
            fixture.world.is_settled().await
        })
        .await;
    fixture.assert_dead(&[]).await;
    assert!(pending.get().await.unwrap().is_none());
    fixture.close([shop]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn another_language_asks_with_any_id() {
    let db = Database::Sqlite.fresh().await;
    let desk = Desk::open(&db, [super::requests::credit()]).await;
    let headers = [
        ("ce-specversion", "1.0"),
        ("ce-id", "orders/17"),
        ("ce-source", "python"),
        ("ce-type", "shop.credit.check"),
        ("ce-replyto", "python-1"),
    ];
    let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let request = desk.test.send(
        "shop.credit.check",
        headers.into_iter().collect(),
        br#"{"cents":1}"#.to_vec(),
    );
    request.await.unwrap();
    desk.test.settle().await.unwrap();
    let reply = desk.test.bus().store().published().await.unwrap().remove(1);
    assert_eq!(
        reply.headers.get("ce-inreplyto"),
        Some("python-1/orders/17")
    );
    desk.stop().await;
}
