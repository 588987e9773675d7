//! Two tenants use the same ids, keys, names and payloads. Each feature is right, or refuses the second tenant.

use std::{assert_matches, time::Duration};

use outbox::{
    Backoff, BoxError, Cancellation, Context, HandlerOptions, IntegrationEvent, PublishOptions,
    Replace, ReplyError, TimerRef,
    admin::DeadLetterSummary,
    handler, handlers,
    job::MessageState,
    replies,
    saga::{NewSaga, Saga, SagaState},
    with_tenant,
};
use outbox_tests::{chain, eventually};
use sea_orm::DatabaseTransaction;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::support::{Run, consumer_with_tx, consumers, note};
use crate::{
    consume::{cell::Cell, world::World},
    support::shop::DEADLINE,
};

on_both_brokers!(all: nothing_of_one_tenant_reaches_the_other, rows_without_a_tenant_keep_their_meaning, a_message_gets_no_key_of_another_tenant_that_retries);

async fn nothing_of_one_tenant_reaches_the_other(cell: Cell) {
    let world = World::with_notes(cell, |bus| bus).await;
    Box::pin(ids(&world)).await;
    Box::pin(timers(&world)).await;
    Box::pin(cancellations(&world)).await;
    Box::pin(series(&world)).await;
    Box::pin(requests(&world)).await;
    Box::pin(sagas(&world)).await;
    Box::pin(steps(&world)).await;
    Box::pin(entities(&world)).await;
}

fn with_id(number: u128) -> PublishOptions {
    PublishOptions::new().id(Uuid::from_u128(number))
}

fn note_tenant() -> Run {
    Run::note("'{tenant}'")
}

async fn cancel_as(
    world: &World,
    tenant: &str,
    timer: impl Into<TimerRef>,
) -> Result<Cancellation, BoxError> {
    let tx = world.bus.begin().await?;
    let result = with_tenant(tenant, || world.bus.cancel(&tx, timer)).await?;
    tx.commit().await?;
    Ok(result)
}

async fn take_letter(world: &World) -> DeadLetterSummary {
    let letter = world.until_dead().await;
    world.discard(&letter).await;
    letter
}

/// The second message is no copy of the first, with a transaction, without one, and with a checkpoint.
async fn ids(world: &World) {
    let running = world.serve(consumers(world.cell)).await;
    world.commit_as("a", &note_tenant(), with_id(1)).await;
    world
        .until("three inbox rows", async || {
            world.count("outbox_inbox").await == 3
        })
        .await;
    world.commit_as("b", &note_tenant(), with_id(1)).await;
    world
        .until("three letters", async || {
            world.dead_letters().await.len() == 3
        })
        .await;
    world.take_notes(&["a"; 3]).await;
    for letter in world.dead_letters().await {
        assert!(
            letter.reason == "reused-id" && letter.error.contains("another tenant"),
            "{letter:?}"
        );
        world.replay(&letter).await;
    }
    world.take_notes(&["b"; 3]).await;
    world.settle(&running).await;
    running.stop().await.unwrap();
    for name in ["late", "chunks"] {
        let remove = async || world.remove_consumer(name).await.is_ok();
        world.until("the removal of a consumer", remove).await;
    }
}

async fn timers(world: &World) {
    const DELAY: Duration = Duration::from_hours(48);
    let running = world.serve([consumer_with_tx(world.cell)]).await;
    let named = || PublishOptions::new().name("reminder");
    world
        .commit_as(
            "a",
            &note_tenant(),
            named().id(Uuid::from_u128(2)).delay(DELAY),
        )
        .await;
    let run = note_tenant();
    for options in [named().delay(DELAY), named()] {
        let error = Box::pin(with_tenant("b", || world.commit(&run, options)))
            .await
            .unwrap_err();
        assert!(
            chain(&*error).contains("another tenant"),
            "{}",
            chain(&*error)
        );
    }
    cancel_as(world, "b", "reminder").await.unwrap_err();
    assert_ne!(
        cancel_as(world, "b", Uuid::from_u128(2)).await.unwrap(),
        Cancellation::Cancelled
    );
    for (tenant, expected) in [("a", MessageState::Scheduled), ("b", MessageState::Unknown)] {
        let status = with_tenant(tenant, || world.bus.status(Uuid::from_u128(2)))
            .await
            .unwrap();
        assert_eq!(
            status.of("at_once").state == MessageState::Scheduled,
            expected == MessageState::Scheduled,
            "{tenant}: {status:?}"
        );
    }
    world.advance(DELAY).await;
    world.bus.notify_relay();
    world.take_notes(&["a"]).await;
    running.stop().await.unwrap();
}

async fn cancellations(world: &World) {
    world.commit_as("a", &note_tenant(), with_id(3)).await;
    world
        .commit_as("a", &Run::note("'cancelled'"), with_id(4))
        .await;
    for (tenant, id) in [("b", 3), ("a", 4)] {
        cancel_as(world, tenant, Uuid::from_u128(id)).await.unwrap();
    }
    let running = world.serve([consumer_with_tx(world.cell)]).await;
    world
        .until("an empty outbox", async || {
            world.count("outbox_event").await == 0
        })
        .await;
    world.settle(&running).await;
    world.take_notes(&["a"]).await;
    for (tenant, is_done) in [("a", true), ("b", false)] {
        let status = with_tenant(tenant, || world.bus.status(Uuid::from_u128(3)))
            .await
            .unwrap();
        assert_eq!(
            status.of("at_once").state == MessageState::Handled,
            is_done,
            "{tenant}: {status:?}"
        );
    }
    // A cancelled message does not keep its id from another tenant.
    world.commit_as("b", &note_tenant(), with_id(4)).await;
    world.take_notes(&["b"]).await;
    running.stop().await.unwrap();
}

/// A job replaces no job of another tenant.
async fn series(world: &World) {
    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.indexes.rebuild", key = number)]
    struct Rebuild {
        number: i64,
    }

    #[handler(consumer = "indexes")]
    async fn rebuild(_: Rebuild, tx: &DatabaseTransaction, cx: Context) -> Result<(), BoxError> {
        note(tx, cx.tenant().unwrap_or_default().to_owned()).await
    }

    for replace in [Replace::EqualPayload, Replace::AnyPayload] {
        for tenant in ["a", "b"] {
            world
                .commit_as(tenant, &Rebuild { number: 7 }, PublishOptions::new())
                .await;
        }
        let running = world
            .serve([handlers![rebuild].latest_per_key(replace)])
            .await;
        world.take_notes(&["a", "b"]).await;
        running.stop().await.unwrap();
    }
}

async fn requests(world: &World) {
    #[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.secrets.ask", reply = Secret)]
    struct Ask {}

    #[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.secrets.told")]
    struct Secret {
        owner: Option<String>,
    }

    #[handler(consumer = "secrets")]
    async fn tell(_: Ask, cx: Context) -> Result<Secret, BoxError> {
        Ok(Secret {
            owner: cx.tenant().map(str::to_owned),
        })
    }

    let (bus, id) = (&world.bus, Uuid::from_u128(5));
    let running = world.serve([handlers![tell], replies![Ask]]).await;
    let ask = async || {
        let tx = bus.begin().await?;
        let pending = bus
            .request_with(&tx, &Ask {}, PublishOptions::new().id(id))
            .await?;
        tx.commit().await?;
        Ok::<_, BoxError>(pending.wait(DEADLINE).await?)
    };
    for _ in 0..2 {
        assert_eq!(
            Box::pin(with_tenant("a", ask))
                .await
                .unwrap()
                .owner
                .as_deref(),
            Some("a")
        );
    }
    cancel_as(world, "b", id).await.unwrap();
    Box::pin(with_tenant("a", ask)).await.unwrap();
    let error = Box::pin(with_tenant("b", ask)).await.unwrap_err();
    assert!(chain(&*error).contains("same tenant"), "{error}");
    let read = with_tenant("b", async || bus.reply::<Ask>(id).get().await).await;
    assert_matches!(read, Err(ReplyError::Unknown(_)));
    assert!(bus.reply::<Ask>(id).get().await.unwrap().is_some());
    running.stop().await.unwrap();
}

async fn sagas(world: &World) {
    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.carts.opened", key = number)]
    struct Opened {
        number: i64,
    }

    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.carts.filled", key = number)]
    struct Filled {
        number: i64,
    }

    #[derive(Serialize, Deserialize, SagaState)]
    #[saga(name = "cart")]
    struct Cart {}

    #[handler(consumer = "carts")]
    async fn open(_: Opened, cart: NewSaga<Cart>) -> Result<(), BoxError> {
        cart.start(Cart {});
        Ok(())
    }

    #[handler(consumer = "carts")]
    async fn fill(
        _: Filled,
        _: Saga<Cart>,
        tx: &DatabaseTransaction,
        cx: Context,
    ) -> Result<(), BoxError> {
        note(tx, cx.tenant().unwrap_or_default().to_owned()).await
    }

    let running = world.serve([handlers![open, fill]]).await;
    world
        .commit_as("a", &Opened { number: 7 }, PublishOptions::new())
        .await;
    world
        .commit_as("b", &Opened { number: 7 }, PublishOptions::new())
        .await;
    assert_eq!(take_letter(world).await.reason, "other-tenant");
    for tenant in ["b", "a"] {
        world
            .commit_as(tenant, &Filled { number: 7 }, PublishOptions::new())
            .await;
    }
    world.take_notes(&["a"]).await;
    assert_eq!(take_letter(world).await.reason, "other-tenant");
    for (tenant, is_visible) in [("a", true), ("b", false)] {
        let cart = with_tenant(tenant, || world.bus.saga::<Cart>(7))
            .await
            .unwrap();
        assert_eq!(cart.is_some(), is_visible);
    }
    running.stop().await.unwrap();
}

/// The handler of the outcome would run for the other tenant, with the saga's state.
async fn steps(world: &World) {
    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.deals.begun", key = number)]
    struct Begun {
        number: i64,
    }

    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.deals.offer", reply = Accepted)]
    struct Offer {}

    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.deals.accepted")]
    struct Accepted {}

    #[derive(Serialize, Deserialize, SagaState)]
    #[saga(name = "deal")]
    struct Deal {}

    #[handler(consumer = "deals")]
    async fn begin(
        _: Begun,
        deal: NewSaga<Deal>,
        tx: &DatabaseTransaction,
        cx: Context,
    ) -> Result<(), BoxError> {
        deal.start(Deal {});
        with_tenant("b", || cx.publish(tx, &Offer {})).await?;
        Ok(())
    }

    #[handler(consumer = "offers")]
    async fn accept(_: Offer) -> Result<Accepted, BoxError> {
        Ok(Accepted {})
    }

    #[handler(consumer = "deals")]
    async fn close(_: Accepted, _: Saga<Deal>) -> Result<(), BoxError> {
        Ok(())
    }

    let running = world
        .serve([handlers![begin, close], handlers![accept]])
        .await;
    world
        .commit_as("a", &Begun { number: 7 }, PublishOptions::new())
        .await;
    assert_eq!(take_letter(world).await.reason, "other-tenant");
    running.stop().await.unwrap();
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.products.changed")]
struct Changed {
    version: u64,
}

#[handler(consumer = "products")]
async fn change(event: Changed, tx: &DatabaseTransaction, cx: Context) -> Result<(), BoxError> {
    if cx.is_newer(tx, ("product", 7), event.version).await? {
        note(
            tx,
            format!("{} {}", cx.tenant().unwrap_or_default(), event.version),
        )
        .await?;
    }
    Ok(())
}

/// An equal version is not dropped as known, and a newer one does not hide the owner's.
async fn entities(world: &World) {
    let running = world.serve([handlers![change]]).await;
    world
        .commit_as("a", &Changed { version: 1 }, PublishOptions::new())
        .await;
    world.take_notes(&["a 1"]).await;
    for version in [1, 5] {
        world
            .commit_as("b", &Changed { version }, PublishOptions::new())
            .await;
        let letter = take_letter(world).await;
        assert!(letter.error.contains("another tenant"), "{letter:?}");
    }
    world
        .commit_as("a", &Changed { version: 2 }, PublishOptions::new())
        .await;
    world.take_notes(&["a 2"]).await;
    running.stop().await.unwrap();
}

/// Release 0.1 has stored no tenant beside an inbox row or a version, and has sent the tenant only as a plain header.
async fn rows_without_a_tenant_keep_their_meaning(cell: Cell) {
    let world = World::with_notes(cell, |bus| bus).await;
    let running = world
        .serve([consumer_with_tx(cell), handlers![change]])
        .await;
    let send_as_old_release = async |id: u128| {
        let id = Uuid::from_u128(id).to_string();
        let headers = [
            ("ce-specversion", "1.0"),
            ("ce-id", &id),
            ("ce-source", "shop"),
            ("ce-type", Run::TYPE),
            ("content-type", "application/json"),
            ("tenant", "a"),
        ];
        world
            .send(
                Run::SUBJECT,
                &headers,
                serde_json::to_vec(&note_tenant()).unwrap(),
            )
            .await;
    };
    send_as_old_release(1).await;
    world
        .commit_as("a", &Changed { version: 2 }, PublishOptions::new())
        .await;
    world.take_notes(&["a", "a 2"]).await;
    world
        .run("UPDATE outbox_inbox SET inbox_tenant = NULL")
        .await;
    world
        .run("UPDATE outbox_entity_version SET entity_tenant = NULL")
        .await;

    send_as_old_release(1).await;
    for version in [2, 3] {
        world
            .commit_as("a", &Changed { version }, PublishOptions::new())
            .await;
    }
    world
        .until("an empty outbox", async || {
            world.count("outbox_event").await == 0
        })
        .await;
    world.settle(&running).await;
    world.expect_notes(&["a 3"]).await;
    assert_eq!(world.dead_letters().await, []);
    running.stop().await.unwrap();
}

/// A provider would answer the second tenant with the result of the first one's call.
async fn a_message_gets_no_key_of_another_tenant_that_retries(cell: Cell) {
    let world = World::with_notes(cell, |bus| bus).await;
    let patient = |it: HandlerOptions| it.backoff(Backoff::fixed(Duration::from_hours(2)));
    let running = world.serve([consumer_with_tx(cell).options(patient)]).await;
    world.commit_as("a", &Run::note("NULL"), with_id(1)).await;
    let waiting = "outbox_attempt WHERE next_attempt_at IS NOT NULL";
    eventually("a failure", DEADLINE, async || {
        world.count(waiting).await == 1
    })
    .await;
    for (tenant, is_visible) in [("a", true), ("b", false)] {
        let status = with_tenant(tenant, || world.bus.status(Uuid::from_u128(1)))
            .await
            .unwrap();
        assert_eq!(
            status.of("at_once").last_error.is_some(),
            is_visible,
            "{tenant}"
        );
    }
    world.commit_as("b", &note_tenant(), with_id(1)).await;
    eventually("a letter", DEADLINE, async || {
        world.dead_letters().await.len() == 1
    })
    .await;
    assert_eq!(world.dead_letters().await[0].reason, "reused-id");
    assert_eq!(world.count("notes").await, 0);
    running.stop().await.unwrap();
}
