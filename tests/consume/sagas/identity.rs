//! No start is dropped silently, two tenants share no saga by accident, and a key can start again.

use outbox::{
    HandlerError, IntegrationEvent,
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
    fixture::{Fixture, on_direct_brokers},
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
    let fixture = Fixture::open(cell).await;
    let shop = fixture
        .start("shop", [handlers![open, close], handlers![count_visit]])
        .await;
    for tenant in ["a", "b"] {
        fixture
            .send(&CartOpened {
                tenant: tenant.to_owned(),
                cart: 7,
            })
            .await;
    }
    fixture
        .send(&CartClosed {
            tenant: "b".to_owned(),
            cart: 7,
        })
        .await;
    assert!(!fixture.saga::<Cart>("7").await.1);
    fixture
        .send(&CartClosed {
            tenant: "a".to_owned(),
            cart: 7,
        })
        .await;
    assert!(fixture.saga::<Cart>("7").await.1);
    assert_eq!(fixture.saga::<Visits>("7").await.0.count, 2);
    let letters = fixture.letters("shop").await;
    let names_fix = |error: &str| {
        error.contains("has `b` as its `tenant`") && error.contains("put `tenant` into the `key`")
    };
    assert!(
        letters.len() == 2 && letters.iter().all(|letter| names_fix(&letter.error)),
        "{letters:#?}"
    );
    fixture.close([shop]).await;
}

async fn only_a_repeated_start_is_ignored(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let shop = fixture.start("shop", [tallies()]).await;
    let letters = async || fixture.letters("shop").await.len();
    fixture.send(&opened("a")).await;
    fixture.send(&opened("a")).await;
    assert_eq!(letters().await, 0);
    fixture
        .send(&Opened {
            note: "another".to_owned(),
            ..opened("a")
        })
        .await;
    assert_eq!(letters().await, 1);
    fixture.send(&changed("a", Change::Add(1))).await;
    fixture.send(&opened("a")).await;
    assert_eq!(letters().await, 2);
    fixture.send(&changed("a", Change::Close)).await;
    fixture.send(&opened("a")).await;
    fixture
        .assert_dead(&["take `SagaEntry`", "is open", "has ended"])
        .await;
    assert_eq!(fixture.saga::<Tally>("a").await.0.sum, 1);
    fixture.close([shop]).await;
}

async fn a_key_starts_again_and_gets_nothing_of_its_earlier_run(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let runtimes = [
        fixture.start("shop", [batches()]).await,
        fixture.start("factory", [workshop()]).await,
    ];
    for key in ["ended", "again"] {
        fixture.send(&ordered(key, &[2, SLOW])).await;
        fixture
            .send(&BatchCancelled {
                key: key.to_owned(),
            })
            .await;
    }
    fixture.pass(DELAY / 2).await;
    fixture.send(&ordered("again", &[4, SLOW])).await;
    fixture.repair();
    fixture.pass(DELAY / 2).await;
    assert_eq!(fixture.saga("again").await, (Batch::with(&[4]), false));
    let mut effects = fixture.world.effects().await;
    effects.sort_unstable();
    assert_eq!(effects, [SLOW, SLOW + 1000]);

    fixture.pass(DELAY).await;
    fixture.pass(PATIENCE).await;
    assert_eq!(fixture.saga("again").await, (Batch::with(&[4, SLOW]), true));
    fixture.assert_dead(&[]).await;
    fixture.close(runtimes).await;
}

/// Waits for the dead letter of a backfill, which `settle` does not see coming.
async fn until_dead(fixture: &Fixture, error: &str) {
    eventually("the dead letter", DEADLINE, async || {
        !fixture.letters("shop").await.is_empty()
    })
    .await;
    fixture.settle().await;
    fixture.assert_dead(&[error]).await;
}

async fn an_added_handler_gives_a_run_no_event_of_an_earlier_run(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let factory = fixture.start("factory", [workshop()]).await;
    let older = fixture
        .start("shop", [handlers![fork, join, give_up]])
        .await;
    fixture.send(&ordered("7", &[2])).await;
    fixture.send(&BatchCancelled { key: "7".into() }).await;
    fixture.send(&ordered("7", &[SLOW])).await;
    older.stop().await.unwrap();

    let newer = fixture.start("shop", [batches()]).await;
    until_dead(&fixture, "belongs to an earlier run").await;
    assert_eq!(fixture.saga("7").await, (Batch::default(), false));
    fixture.replay_all("shop").await;
    assert_eq!(fixture.saga("7").await, (Batch::default(), true));
    fixture.close([factory, newer]).await;
}

async fn a_moved_handler_runs_no_discarded_message(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let factory = fixture.start("factory", [workshop()]).await;
    let older = fixture.start("shop", [batches()]).await;
    fixture.send(&ordered("7", &[SLOW])).await;
    fixture.send(&ordered("7", &[2])).await;
    assert!(
        fixture
            .admin("shop")
            .discard(MessageFilter::default())
            .await
            .unwrap()
    );
    fixture.repair();
    fixture.pass(DELAY).await;
    older.stop().await.unwrap();

    let newer = fixture
        .start("shop", [batches(), batches().named("moved")])
        .await;
    until_dead(&fixture, "discarded in another consumer").await;
    assert_eq!(fixture.saga("7").await, (Batch::with(&[SLOW]), true));
    fixture.replay_all("shop").await;
    assert_eq!(fixture.saga("7").await, (Batch::with(&[2]), true));
    fixture.close([factory, newer]).await;
}

#[handler(consumer = "batches")]
async fn refuse_reply(_: PartMade, _: Saga<Batch>) -> Result<(), HandlerError> {
    Err(HandlerError::reject("the part is wrong"))
}

async fn a_moved_handler_runs_no_discarded_reply(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let factory = fixture.start("factory", [workshop()]).await;
    let older = fixture
        .start("shop", [handlers![fork, refuse_reply, give_up]])
        .await;
    fixture.send(&ordered("7", &[2])).await;
    let admin = fixture.admin("shop");
    assert!(admin.discard(MessageFilter::default()).await.unwrap());
    older.stop().await.unwrap();

    let newer = fixture
        .start(
            "shop",
            [
                handlers![fork, give_up],
                handlers![join].named("moved").independent_of("batches"),
            ],
        )
        .await;
    until_dead(&fixture, "discarded in another consumer").await;
    assert_eq!(fixture.saga("7").await, (Batch::default(), false));
    fixture.replay_all("shop").await;
    assert_eq!(fixture.saga("7").await, (Batch::with(&[2]), true));
    fixture.close([factory, newer]).await;
}

#[handler(consumer = "cancellations")]
async fn refuse_cancellation(_: BatchCancelled, _: Saga<Batch>) -> Result<(), HandlerError> {
    Err(HandlerError::reject("it is too late"))
}

async fn a_moved_handler_runs_no_dead_message_of_a_consumer_that_the_saga_does_not_know(
    cell: Cell,
) {
    let fixture = Fixture::open(cell).await;
    let older_build = [
        handlers![fork, join, give_up],
        handlers![refuse_cancellation],
    ];
    let older = fixture.start("shop", older_build).await;
    fixture.send(&ordered("7", &[])).await;
    fixture.send(&BatchCancelled { key: "7".into() }).await;
    let admin = fixture.admin("shop");
    assert!(admin.discard(MessageFilter::default()).await.unwrap());
    older.stop().await.unwrap();

    let newer = fixture
        .start("shop", [batches().independent_of("cancellations")])
        .await;
    until_dead(&fixture, "discarded in another consumer").await;
    assert_eq!(fixture.saga("7").await, (Batch::default(), false));
    fixture.close([newer]).await;
}
