//! A saga gets its messages in the order in which they reach its consumer, and they wait for no other saga.

use std::time::Duration;

use outbox::{
    Consumer, HandlerError, IntegrationEvent, State, handler, handlers,
    saga::{NewSaga, Saga, SagaEntry, SagaState},
};
use outbox_tests::eventually;
use serde::{Deserialize, Serialize};

use super::{
    batch::{Batch, BatchCancelled, PATIENCE, batches, ordered, workshop},
    fixture::{Fixture, Repaired, on_direct_brokers},
};
use crate::{consume::cell::Cell, support::shop::DEADLINE};

on_direct_brokers!(
    commands_apply_in_their_order_and_only_a_start_passes_them,
    a_busy_saga_delays_no_other_saga,
    the_start_of_another_saga_does_not_pass_a_waiting_message,
    replies_that_came_before_the_deadline_are_handled_first,
    a_state_that_a_build_cannot_read_waits_for_a_build_that_can,
    no_command_passes_a_command_of_a_newer_version,
);

#[derive(Debug, Default, Serialize, Deserialize, SagaState)]
#[saga(name = "plan")]
struct Plan {
    prices: Vec<u32>,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.plans.opened", key = key)]
struct PlanOpened {
    key: u32,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.plans.priced", key = key)]
struct PriceSet {
    key: u32,
    price: u32,
}

/// The handler of this price waits for the test's repair.
const FREE: u32 = 0;

fn plans() -> Consumer {
    handlers![open, set_price]
}

#[handler(consumer = "plans")]
async fn open(_: PlanOpened, plan: NewSaga<Plan>) -> Result<(), HandlerError> {
    plan.start(Plan::default());
    Ok(())
}

#[handler(consumer = "plans")]
async fn set_price(
    event: PriceSet,
    mut plan: Saga<Plan>,
    repaired: State<Repaired>,
) -> Result<(), HandlerError> {
    if event.price == FREE {
        repaired
            .0
            .clone()
            .wait_for(|is_repaired| *is_repaired)
            .await?;
    }
    plan.prices.push(event.price);
    Ok(())
}

async fn prices(fixture: &Fixture, key: u32) -> Vec<u32> {
    let plan = fixture.world.bus.saga::<Plan>(key).await.unwrap();
    plan.map(|plan| plan.state.prices).unwrap_or_default()
}

/// The clock stands still, so only the start's settlement can end the wait of an early message.
async fn commands_apply_in_their_order_and_only_a_start_passes_them(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let runtimes = [
        fixture.start("shop", [plans()]).await,
        fixture.start("shop", [plans()]).await,
    ];
    let bus = &fixture.world.bus;
    // The key says how many prices come before the start. Half of the starts come while a price already waits.
    for is_second_half in [false, true] {
        let tx = bus.begin().await.unwrap();
        for key in 0..20 {
            let start_at = key % 5 + 1;
            let split = if key < 10 { 6 } else { start_at };
            for price in (1..=5).filter(|price| (*price >= split) == is_second_half) {
                if price == start_at {
                    bus.publish(&tx, &PlanOpened { key }).await.unwrap();
                }
                bus.publish(&tx, &PriceSet { key, price }).await.unwrap();
            }
        }
        tx.commit().await.unwrap();
        fixture.settle().await;
    }
    for key in 0..20 {
        assert_eq!(prices(&fixture, key).await, [1, 2, 3, 4, 5], "{key}");
    }
    fixture.assert_dead(&[]).await;
    fixture.close(runtimes).await;
}

#[handler(consumer = "plans")]
async fn open_or_reset(_: PlanOpened, plan: SagaEntry<Plan>) -> Result<(), HandlerError> {
    plan.or_start(Plan::default).unwrap().prices.push(FREE);
    Ok(())
}

#[handler(consumer = "plans")]
async fn cancel_batch(_: BatchCancelled, _: Saga<Batch>) -> Result<(), HandlerError> {
    Ok(())
}

async fn the_start_of_another_saga_does_not_pass_a_waiting_message(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let shop = fixture
        .start("shop", [handlers![open_or_reset, set_price, cancel_batch]])
        .await;
    fixture.send(&PlanOpened { key: 7 }).await;
    fixture
        .send(&BatchCancelled {
            key: "7".to_owned(),
        })
        .await;
    fixture.send(&PriceSet { key: 7, price: 1 }).await;
    fixture.send(&PlanOpened { key: 7 }).await;
    assert_eq!(prices(&fixture, 7).await, [FREE]);
    fixture.close([shop]).await;
}

async fn a_busy_saga_delays_no_other_saga(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let shop = fixture.start("shop", [plans().concurrency(2)]).await;
    fixture.send(&PlanOpened { key: 1 }).await;
    // SQLite has one writer, so a handler that waits in its transaction stops all others.
    if cell.database == outbox_tests::Database::Sqlite {
        fixture.repair();
    }
    let bus = &fixture.world.bus;
    let tx = bus.begin().await.unwrap();
    let busy = Vec::from_iter((FREE..40).map(|price| PriceSet { key: 1, price }));
    bus.publish_all(&tx, &busy).await.unwrap();
    tx.commit().await.unwrap();
    fixture.publish(&PlanOpened { key: 2 }).await;
    fixture.publish(&PriceSet { key: 2, price: 7 }).await;
    eventually("the other saga", DEADLINE, async || {
        prices(&fixture, 2).await == [7]
    })
    .await;
    fixture.repair();
    fixture.settle().await;
    assert!(prices(&fixture, 1).await.into_iter().eq(FREE..40));
    fixture.close([shop]).await;
}

async fn replies_that_came_before_the_deadline_are_handled_first(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let shop = fixture.start("shop", [batches()]).await;
    let keys = ["a", "b", "c"];
    for key in keys {
        fixture.send(&ordered(key, &[1, 2, 3])).await;
    }
    shop.stop().await.unwrap();
    let factory = fixture.start("factory", [workshop()]).await;
    fixture.until_published("factory.workshop", 9).await;
    fixture.world.advance(PATIENCE).await;
    eventually("the deadlines", DEADLINE, async || {
        fixture.world.count("outbox_held").await == 0
    })
    .await;
    fixture.until_published("factory.workshop", 9).await;

    let shop = fixture.start("shop", [batches()]).await;
    fixture.settle().await;
    for key in keys {
        assert_eq!(fixture.saga(key).await, (Batch::with(&[1, 2, 3]), true));
    }
    fixture.assert_dead(&[]).await;
    fixture.close([shop, factory]).await;
}

/// The state of a build that knows only one price.
#[derive(Serialize, Deserialize, SagaState)]
#[saga(name = "plan")]
struct OlderPlan {
    prices: [u32; 1],
}

#[handler(consumer = "plans")]
async fn set_older_price(_: PriceSet, _: Saga<OlderPlan>) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "plans")]
async fn open_older(_: PlanOpened, _: NewSaga<OlderPlan>) -> Result<(), HandlerError> {
    Ok(())
}

async fn a_state_that_a_build_cannot_read_waits_for_a_build_that_can(cell: Cell) {
    const MINUTE: Duration = Duration::from_mins(1);
    let fixture = Fixture::open(cell).await;
    let older_build = || [handlers![open_older, set_older_price]];
    let newer = fixture.start("shop", [plans()]).await;
    fixture.send(&PlanOpened { key: 1 }).await;
    newer.stop().await.unwrap();
    let older = fixture.start("shop", older_build()).await;
    fixture.send(&PriceSet { key: 1, price: 1 }).await;
    fixture.send(&PriceSet { key: 1, price: 2 }).await;
    fixture.assert_dead(&[]).await;
    for _ in 0..20 {
        fixture.pass(MINUTE).await;
    }
    // The letter blocks its saga, so the second price does not pass it.
    fixture
        .assert_dead(&["the stored state of saga `plan` is JSON of another shape"])
        .await;
    older.stop().await.unwrap();
    let older = fixture.start("shop", older_build()).await;
    fixture.send(&PriceSet { key: 1, price: 3 }).await;
    older.stop().await.unwrap();
    let [letter] = &fixture.letters("shop").await[..] else {
        panic!("one letter")
    };
    assert_eq!((&*letter.reason, letter.replays), ("unreadable-state", 0));

    let newer = fixture.start("shop", [plans()]).await;
    eventually("the replay", DEADLINE, async || {
        prices(&fixture, 1).await.len() == 3
    })
    .await;
    assert_eq!(prices(&fixture, 1).await, [1, 2, 3]);
    fixture.close([newer]).await;
}

/// A price from a newer build.
#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.plans.priced", key = key, version = 2)]
struct NewerPriceSet {
    key: u32,
    price: u32,
}

async fn no_command_passes_a_command_of_a_newer_version(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let shop = fixture.start("shop", [plans()]).await;
    fixture.send(&PlanOpened { key: 1 }).await;
    fixture.send(&NewerPriceSet { key: 1, price: 1 }).await;
    fixture.send(&PriceSet { key: 1, price: 2 }).await;
    for _ in 0..20 {
        fixture.pass(Duration::from_mins(1)).await;
    }
    let [letter] = &fixture.letters("shop").await[..] else {
        panic!("one letter")
    };
    assert_eq!(letter.reason, "newer-version");
    assert_eq!(prices(&fixture, 1).await, [0_u32; 0]);
    let problems = fixture.admin("shop").overview().await.problems;
    assert!(
        problems
            .iter()
            .any(|problem| problem.to_string().contains("blocks 1 ordering key")),
        "{problems:#?}"
    );
    fixture.close([shop]).await;
}
