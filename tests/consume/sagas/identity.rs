//! No start is dropped silently, two tenants share no saga by accident, and a key can start again.

use outbox::{
    HandlerError, IntegrationEvent, StartAt,
    admin::MessageFilter,
    handler, handlers,
    saga::{NewSaga, Saga, SagaEntry, SagaState},
};
use outbox_tests::{Operate, eventually};
use serde::{Deserialize, Serialize};

use super::{
    batch::{
        Batch, BatchCancelled, DELAY, PATIENCE, PartMade, SLOW, batches, fork, give_up, join,
        ordered, workshop,
    },
    stage::{Stage, on_direct_brokers},
    tally::{Change, Opened, Tally, changed, opened, tallies},
};
use crate::{consume::cell::Cell, support::shop::DEADLINE};

on_direct_brokers!(
    a_message_of_another_tenant_is_a_dead_letter_that_names_the_fix,
    only_a_repeated_start_is_ignored,
    a_key_starts_again_and_gets_nothing_of_its_earlier_run,
    an_added_handler_gives_a_run_no_event_of_an_earlier_run,
    a_moved_handler_runs_no_discarded_message,
    a_moved_handler_runs_no_discarded_reply,
    a_moved_handler_runs_no_dead_message_of_a_consumer_that_the_saga_does_not_know,
);

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.{tenant}.carts.opened", key = cart)]
struct CartOpened {
    tenant: String,
    cart: u32,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.carts.{tenant}.closed", key = cart)]
struct CartClosed {
    tenant: String,
    cart: u32,
}

#[derive(Serialize, Deserialize, SagaState)]
#[saga(name = "cart")]
struct Cart {}

#[handler(consumer = "carts")]
async fn open(_: CartOpened, cart: NewSaga<Cart>) -> Result<(), HandlerError> {
    cart.start(Cart {});
    Ok(())
}

#[handler(consumer = "carts")]
async fn close(_: CartClosed, mut cart: Saga<Cart>) -> Result<(), HandlerError> {
    cart.complete();
    Ok(())
}

#[derive(Default, Serialize, Deserialize, SagaState)]
#[saga(name = "visits", ignore_subject_fields = true)]
struct Visits {
    count: u32,
}

#[handler(consumer = "visits")]
async fn count_visit(_: CartOpened, visits: SagaEntry<Visits>) -> Result<(), HandlerError> {
    visits.or_start(Visits::default).unwrap().count += 1;
    Ok(())
}

async fn a_message_of_another_tenant_is_a_dead_letter_that_names_the_fix(cell: Cell) {
    let stage = Stage::open(cell).await;
    let shop = stage
        .start("shop", [handlers![open, close], handlers![count_visit]])
        .await;
    for tenant in ["a", "b"] {
        stage
            .send(&CartOpened {
                tenant: tenant.to_owned(),
                cart: 7,
            })
            .await;
    }
    stage
        .send(&CartClosed {
            tenant: "b".to_owned(),
            cart: 7,
        })
        .await;
    assert!(!stage.saga::<Cart>("7").await.1);
    stage
        .send(&CartClosed {
            tenant: "a".to_owned(),
            cart: 7,
        })
        .await;
    assert!(stage.saga::<Cart>("7").await.1);
    assert_eq!(stage.saga::<Visits>("7").await.0.count, 2);
    let letters = stage.letters("shop").await;
    let names_fix = |error: &str| {
        error.contains("has `b` as its `tenant`") && error.contains("put `tenant` into the `key`")
    };
    assert!(
        letters.len() == 2 && letters.iter().all(|letter| names_fix(&letter.error)),
        "{letters:#?}"
    );
    stage.close([shop]).await;
}

async fn only_a_repeated_start_is_ignored(cell: Cell) {
    let stage = Stage::open(cell).await;
    let shop = stage.start("shop", [tallies()]).await;
    let letters = async || stage.letters("shop").await.len();
    stage.send(&opened("a")).await;
    stage.send(&opened("a")).await;
    assert_eq!(letters().await, 0);
    stage
        .send(&Opened {
            note: "another".to_owned(),
            ..opened("a")
        })
        .await;
    assert_eq!(letters().await, 1);
    stage.send(&changed("a", Change::Add(1))).await;
    stage.send(&opened("a")).await;
    assert_eq!(letters().await, 2);
    stage.send(&changed("a", Change::Close)).await;
    stage.send(&opened("a")).await;
    stage
        .assert_dead(&["take `SagaEntry`", "is open", "has ended"])
        .await;
    assert_eq!(stage.saga::<Tally>("a").await.0.sum, 1);
    stage.close([shop]).await;
}

async fn a_key_starts_again_and_gets_nothing_of_its_earlier_run(cell: Cell) {
    let stage = Stage::open(cell).await;
    let runtimes = [
        stage.start("shop", [batches()]).await,
        stage.start("factory", [workshop()]).await,
    ];
    for key in ["ended", "again"] {
        stage.send(&ordered(key, &[2, SLOW])).await;
        stage
            .send(&BatchCancelled {
                key: key.to_owned(),
            })
            .await;
    }
    stage.pass(DELAY / 2).await;
    stage.send(&ordered("again", &[4, SLOW])).await;
    stage.repair();
    stage.pass(DELAY / 2).await;
    assert_eq!(stage.saga("again").await, (Batch::with(&[4]), false));
    let mut effects = stage.world.effects().await;
    effects.sort_unstable();
    assert_eq!(effects, [SLOW, SLOW + 1000]);

    stage.pass(DELAY).await;
    stage.pass(PATIENCE).await;
    assert_eq!(stage.saga("again").await, (Batch::with(&[4, SLOW]), true));
    stage.assert_dead(&[]).await;
    stage.close(runtimes).await;
}

/// Waits for the dead letter of a backfill, which `settle` does not see coming.
async fn until_dead(stage: &Stage, error: &str) {
    eventually("the dead letter", DEADLINE, async || {
        !stage.letters("shop").await.is_empty()
    })
    .await;
    stage.settle().await;
    stage.assert_dead(&[error]).await;
}

async fn an_added_handler_gives_a_run_no_event_of_an_earlier_run(cell: Cell) {
    let stage = Stage::open(cell).await;
    let factory = stage.start("factory", [workshop()]).await;
    let older = stage.start("shop", [handlers![fork, join, give_up]]).await;
    stage.send(&ordered("7", &[2])).await;
    stage.send(&BatchCancelled { key: "7".into() }).await;
    stage.send(&ordered("7", &[SLOW])).await;
    older.stop().await.unwrap();

    let newer = stage.start("shop", [batches()]).await;
    until_dead(&stage, "belongs to an earlier run").await;
    assert_eq!(stage.saga("7").await, (Batch::default(), false));
    stage.replay_all("shop").await;
    assert_eq!(stage.saga("7").await, (Batch::default(), true));
    stage.close([factory, newer]).await;
}

async fn a_moved_handler_runs_no_discarded_message(cell: Cell) {
    let stage = Stage::open(cell).await;
    let factory = stage.start("factory", [workshop()]).await;
    let older = stage.start("shop", [batches()]).await;
    stage.send(&ordered("7", &[SLOW])).await;
    stage.send(&ordered("7", &[2])).await;
    assert!(
        stage
            .admin("shop")
            .discard(MessageFilter::default())
            .await
            .unwrap()
    );
    stage.repair();
    stage.pass(DELAY).await;
    older.stop().await.unwrap();

    let newer = stage
        .start("shop", [batches(), batches().named("moved")])
        .await;
    until_dead(&stage, "discarded in another consumer").await;
    assert_eq!(stage.saga("7").await, (Batch::with(&[SLOW]), true));
    stage.replay_all("shop").await;
    assert_eq!(stage.saga("7").await, (Batch::with(&[2]), true));
    stage.close([factory, newer]).await;
}

#[handler(consumer = "batches")]
async fn refuse_reply(_: PartMade, _: Saga<Batch>) -> Result<(), HandlerError> {
    Err(HandlerError::reject("the part is wrong"))
}

async fn a_moved_handler_runs_no_discarded_reply(cell: Cell) {
    let stage = Stage::open(cell).await;
    let factory = stage.start("factory", [workshop()]).await;
    let older = stage
        .start("shop", [handlers![fork, refuse_reply, give_up]])
        .await;
    stage.send(&ordered("7", &[2])).await;
    let admin = stage.admin("shop");
    assert!(admin.discard(MessageFilter::default()).await.unwrap());
    older.stop().await.unwrap();

    let newer = stage
        .start(
            "shop",
            [
                handlers![fork, give_up],
                handlers![join].named("moved").start_at(StartAt::Beginning),
            ],
        )
        .await;
    until_dead(&stage, "discarded in another consumer").await;
    assert_eq!(stage.saga("7").await, (Batch::default(), false));
    stage.replay_all("shop").await;
    assert_eq!(stage.saga("7").await, (Batch::with(&[2]), true));
    stage.close([factory, newer]).await;
}

#[handler(consumer = "cancellations")]
async fn refuse_cancellation(_: BatchCancelled, _: Saga<Batch>) -> Result<(), HandlerError> {
    Err(HandlerError::reject("it is too late"))
}

async fn a_moved_handler_runs_no_dead_message_of_a_consumer_that_the_saga_does_not_know(
    cell: Cell,
) {
    let stage = Stage::open(cell).await;
    let older_build = [
        handlers![fork, join, give_up],
        handlers![refuse_cancellation],
    ];
    let older = stage.start("shop", older_build).await;
    stage.send(&ordered("7", &[])).await;
    stage.send(&BatchCancelled { key: "7".into() }).await;
    let admin = stage.admin("shop");
    assert!(admin.discard(MessageFilter::default()).await.unwrap());
    older.stop().await.unwrap();

    let newer = stage
        .start("shop", [batches().start_at(StartAt::Beginning)])
        .await;
    until_dead(&stage, "discarded in another consumer").await;
    assert_eq!(stage.saga("7").await, (Batch::default(), false));
    stage.close([newer]).await;
}
