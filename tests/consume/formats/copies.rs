//! An equal event with the same id is a copy, and a different event inherits nothing from the first.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use outbox::{
    Bus, Consumer, Context, HandlerError, IntegrationEvent, PublishOptions, Running, State,
    handler, handlers, job::MessageState,
};
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbErr};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::consume::{cell::Cell, sagas::fixture::on_direct_brokers, world::World};

on_direct_brokers!(
    an_event_with_a_map_is_a_copy_of_an_equal_event,
    a_different_event_does_not_continue_at_the_checkpoint_of_its_id,
    a_different_event_does_not_share_the_attempts_of_its_id,
    a_job_has_another_idempotency_key_than_the_cancelled_one,
);

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.prices.set")]
struct PricesSet {
    prices: HashMap<String, i64>,
    tags: HashSet<i64>,
}

fn effect(number: i64) -> String {
    format!("INSERT INTO effects (number) VALUES ({number})")
}

#[handler(consumer = "worker")]
async fn set_prices(_event: PricesSet, tx: &DatabaseTransaction, cx: Context) -> Result<(), DbErr> {
    // The effect shows which idempotency key a provider would get.
    let (key, _) = Uuid::new_v5(&Uuid::nil(), cx.idempotency_key().as_bytes()).as_u64_pair();
    tx.execute_unprepared(&effect(key.cast_signed()))
        .await
        .map(drop)
}

async fn publish(bus: &Bus, event: &impl IntegrationEvent, delay: Duration) {
    let tx = bus.begin().await.unwrap();
    let options = PublishOptions::new().id(Uuid::max()).delay(delay);
    bus.publish_with(&tx, event, options).await.unwrap();
    tx.commit().await.unwrap();
}

/// Starts a process with a relay and `consumer`.
async fn start(world: &World, consumer: Consumer) -> Running {
    let runtime = world.bus.runtime().state(world.bus.clone());
    world.start_as_it_is(runtime.consumer(consumer)).await
}

async fn settle(world: &World) {
    let unpublished =
        "(SELECT 1 AS one FROM outbox_held UNION ALL SELECT 1 FROM outbox_event) AS events";
    let is_settled = async || world.count(unpublished).await == 0 && world.is_settled().await;
    world.until("all events are handled", is_settled).await;
}

async fn an_event_with_a_map_is_a_copy_of_an_equal_event(cell: Cell) {
    let world = &World::open(cell).await;
    let shop = start(world, handlers![set_prices]).await;
    let event = |tags| PricesSet {
        prices: (0..20).map(|item| (item.to_string(), item)).collect(),
        tags: (0..tags).collect(),
    };
    for seconds in [0, 0, 60] {
        publish(&world.bus, &event(0), Duration::from_secs(seconds)).await;
    }
    world.advance(Duration::from_secs(60)).await;
    settle(world).await;
    assert_eq!(world.effects().await.len(), 1);
    assert!(world.dead_letters().await.is_empty());

    publish(&world.bus, &event(20), Duration::ZERO).await;
    let letter = world.until_dead().await;
    assert!(letter.error.contains("`BTreeSet`"), "{letter:?}");
    let status = world.bus.status(Uuid::max()).await.unwrap();
    assert_eq!(status.of("worker").state, MessageState::Dead);
    world.replay(&letter).await;
    world.until_effects(2).await;
    let keys = world.effects().await;
    assert_ne!(keys[0], keys[1]);
    shop.stop().await.unwrap();
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.files.uploaded")]
struct FileUploaded {
    lines: Vec<i64>,
}

/// Rejects the file at its first negative line.
#[handler(consumer = "worker")]
async fn import(file: FileUploaded, bus: State<Bus>, cx: Context) -> Result<(), HandlerError> {
    let done: usize = cx.checkpoint().await?.unwrap_or(0);
    for (index, line) in file.lines.into_iter().enumerate().skip(done) {
        if line < 0 {
            return Err(HandlerError::reject("a line is negative"));
        }
        let tx = bus.begin().await?;
        tx.execute_unprepared(&effect(line)).await?;
        cx.save_checkpoint(&tx, index as u64 + 1, &(index + 1))
            .await?;
        tx.commit().await?;
    }
    Ok(())
}

async fn a_different_event_does_not_continue_at_the_checkpoint_of_its_id(cell: Cell) {
    let world = &World::open(cell).await;
    let shop = start(world, handlers![import]).await;
    let upload = async |lines: &[i64]| {
        let lines = lines.to_vec();
        publish(&world.bus, &FileUploaded { lines }, Duration::ZERO).await;
        settle(world).await;
    };
    upload(&[1, 2, -3]).await;
    let first = world.until_dead().await;
    upload(&[4, -5, 6]).await;
    assert_eq!(world.effects().await, [1, 2, 4]);
    // The first file still has its own checkpoint.
    world.replay(&first).await;
    settle(world).await;
    upload(&[7, 8, 9]).await;
    assert_eq!(world.effects().await, [1, 2, 4, 7, 8, 9]);
    // The first replay finds that the id is taken, and the second one runs.
    for _ in 0..2 {
        world.replay(&first).await;
        settle(world).await;
    }
    let letters = world.dead_letters().await;
    let replayed = letters.iter().find(|letter| letter.id == first.id);
    assert_eq!(replayed.unwrap().reason, "rejected");
    assert_eq!(world.effects().await, [1, 2, 4, 7, 8, 9]);
    shop.stop().await.unwrap();
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.cards.charge")]
struct Charge(i64);

const PAUSE: Duration = Duration::from_mins(10);

/// The amount, the attempt and the idempotency key of each call.
#[derive(Clone, Default)]
struct Provider(Arc<Mutex<Vec<(i64, u32, String)>>>);

impl Provider {
    /// Fails the first call for each amount.
    fn charge(&self, Charge(amount): Charge, cx: &Context) -> Result<(), HandlerError> {
        let mut calls = self.0.lock().unwrap();
        let is_first = calls.iter().all(|call| call.0 != amount);
        calls.push((amount, cx.attempt(), cx.idempotency_key()));
        match is_first {
            true => Err(HandlerError::retry_after("the answer is lost", PAUSE)),
            false => Ok(()),
        }
    }

    fn calls(&self) -> Vec<(i64, u32, String)> {
        self.0.lock().unwrap().clone()
    }

    async fn start(&self, world: &World, consumer: Consumer) -> Running {
        let runtime = world.bus.runtime().state(self.clone());
        world.start_as_it_is(runtime.consumer(consumer)).await
    }
}

#[handler(consumer = "worker")]
async fn charge(job: Charge, provider: State<Provider>, cx: Context) -> Result<(), HandlerError> {
    provider.charge(job, &cx)
}

#[handler(consumer = "worker")]
async fn charge_in_tx(
    job: Charge,
    _: &DatabaseTransaction,
    provider: State<Provider>,
    cx: Context,
) -> Result<(), HandlerError> {
    provider.charge(job, &cx)
}

async fn until_retrying(world: &World) {
    let is_retrying = async || {
        let status = world.bus.status(Uuid::max()).await.unwrap();
        status.of("worker").state == MessageState::Retrying && status.of("worker").due_at.is_some()
    };
    world.until("the job waits for a retry", is_retrying).await;
}

async fn a_different_event_does_not_share_the_attempts_of_its_id(cell: Cell) {
    for (consumer, calls) in [
        (handlers![charge], vec![(1, 1), (1, 2)]),
        // A first delivery with a transaction does not read the attempts.
        (handlers![charge_in_tx], vec![(1, 1), (2, 1), (1, 2)]),
    ] {
        let world = &World::open(cell).await;
        let provider = Provider::default();
        let shop = provider.start(world, consumer).await;
        publish(&world.bus, &Charge(1), Duration::ZERO).await;
        until_retrying(world).await;
        publish(&world.bus, &Charge(2), Duration::ZERO).await;
        let letter = world.until_dead().await;
        assert_eq!(letter.reason, "reused-id");
        world.discard(&letter).await;

        world.advance(PAUSE * 2).await;
        let is_handled = async || world.count("outbox_inbox").await == 1;
        world.until("the first event is handled", is_handled).await;
        let seen = provider.calls().into_iter().map(|call| (call.0, call.1));
        assert_eq!(Vec::from_iter(seen), calls);
        shop.stop().await.unwrap();
    }
}

async fn a_job_has_another_idempotency_key_than_the_cancelled_one(cell: Cell) {
    let world = &World::open(cell).await;
    let provider = Provider::default();
    let shop = provider.start(world, handlers![charge]).await;
    for (count, amount) in [(1, 1), (2, 2), (3, 2)] {
        if count > 1 {
            let tx = world.bus.begin().await.unwrap();
            world.bus.cancel(&tx, Uuid::max()).await.unwrap();
            tx.commit().await.unwrap();
        }
        publish(&world.bus, &Charge(amount), Duration::ZERO).await;
        let is_called = async || provider.calls().len() == count;
        world.until("the provider is called", is_called).await;
    }
    let keys = Vec::from_iter(provider.calls().into_iter().map(|call| call.2));
    assert_ne!(keys[0], keys[1]);
    assert_eq!(keys[1], keys[2], "the job is the same");
    shop.stop().await.unwrap();
}
