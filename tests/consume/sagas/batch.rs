//! A saga that has a workshop do the parts of a batch, and joins the outcomes.

use std::time::Duration;

use outbox::{
    Consumer, Context, Dead, HandlerError, IntegrationEvent, State, handler, handlers,
    saga::{MaybeEnded, Saga, SagaEntry, SagaState},
};
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbErr};
use serde::{Deserialize, Serialize};

use super::fixture::Repaired;

pub(super) const PATIENCE: Duration = Duration::from_mins(30);
/// Until the test's repair, the workshop delays this part by [`DELAY`], and rejects each negative part.
pub(super) const SLOW: i64 = 99;
pub(super) const DELAY: Duration = Duration::from_mins(10);

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize, SagaState)]
#[saga(name = "batch")]
pub(super) struct Batch {
    /// The parts that have a reply, sorted.
    pub(super) done: Vec<i64>,
    pub(super) failures: u32,
    pub(super) is_overdue: bool,
}

impl Batch {
    pub(super) fn with(done: &[i64]) -> Self {
        Self {
            done: done.to_vec(),
            ..Self::default()
        }
    }
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.batches.ordered", key = key)]
pub(super) struct BatchOrdered {
    pub(super) key: String,
    pub(super) parts: Vec<i64>,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.batches.cancelled", key = key)]
pub(super) struct BatchCancelled {
    pub(super) key: String,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.batches.overdue")]
pub(super) struct BatchOverdue {}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.parts.make", key = key, reply = PartMade)]
pub(super) struct MakePart {
    pub(super) key: String,
    pub(super) part: i64,
}

#[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.parts.made", key = key)]
pub(super) struct PartMade {
    pub(super) key: Option<String>,
    pub(super) part: i64,
}

pub(super) fn ordered(key: &str, parts: &[i64]) -> BatchOrdered {
    BatchOrdered {
        key: key.to_owned(),
        parts: parts.to_vec(),
    }
}

pub(super) fn make(key: &str, part: i64) -> MakePart {
    let key = key.to_owned();
    MakePart { key, part }
}

pub(super) fn batches() -> Consumer {
    handlers![fork, join, count_failure, give_up, cancel]
}

#[handler(consumer = "batches")]
pub(super) async fn fork(
    order: BatchOrdered,
    batch: SagaEntry<Batch>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    let mut batch = match batch {
        SagaEntry::New(batch) => batch.start(Batch::default()),
        SagaEntry::Ended(batch) => batch.start_again(Batch::default()),
        SagaEntry::Open(_) | SagaEntry::Late => return Err(HandlerError::reject("it still runs")),
    };
    batch.set_deadline(PATIENCE, BatchOverdue {});
    for part in &order.parts {
        cx.publish(tx, &make(&order.key, *part)).await?;
    }
    assert_eq!(batch.open_steps(), order.parts.len() as u64);
    Ok(())
}

/// Writes a part that comes after the end into `effects`, and a late part with 1,000 added.
#[handler(consumer = "batches")]
pub(super) async fn join(
    made: PartMade,
    batch: MaybeEnded<Batch>,
    tx: &DatabaseTransaction,
) -> Result<(), DbErr> {
    match batch {
        MaybeEnded::Open(mut batch) => {
            batch.done.push(made.part);
            batch.done.sort_unstable();
            complete_if_joined(batch);
            Ok(())
        }
        MaybeEnded::Ended(_) => write_effect(tx, made.part).await,
        MaybeEnded::Late => write_effect(tx, made.part + 1000).await,
    }
}

#[handler(consumer = "batches")]
pub(super) async fn count_failure(
    _: Dead<MakePart>,
    mut batch: Saga<Batch>,
) -> Result<(), HandlerError> {
    batch.failures += 1;
    complete_if_joined(batch);
    Ok(())
}

#[handler(consumer = "batches")]
pub(super) async fn give_up(_: BatchOverdue, mut batch: Saga<Batch>) -> Result<(), HandlerError> {
    batch.is_overdue = true;
    batch.complete();
    Ok(())
}

#[handler(consumer = "batches")]
pub(super) async fn cancel(_: BatchCancelled, mut batch: Saga<Batch>) -> Result<(), HandlerError> {
    batch.complete();
    Ok(())
}

fn complete_if_joined(mut batch: Saga<Batch>) {
    if batch.open_steps() == 0 {
        batch.complete();
    }
}

pub(super) async fn write_effect(tx: &DatabaseTransaction, number: i64) -> Result<(), DbErr> {
    let sql = format!("INSERT INTO effects (number) VALUES ({number})");
    tx.execute_unprepared(&sql).await.map(drop)
}

/// The limit moves the messages into a queue in the database, where the test's clock ends their delays.
pub(super) fn workshop() -> Consumer {
    handlers![make_part].global_concurrency(16)
}

/// Only the reply to an even part has a key, because a reply needs none.
#[handler(consumer = "workshop")]
pub(super) async fn make_part(
    request: MakePart,
    repaired: State<Repaired>,
) -> Result<PartMade, HandlerError> {
    let MakePart { key, part } = request;
    match part {
        ..0 if !*repaired.borrow() => Err(HandlerError::reject("the part is broken")),
        SLOW if !*repaired.borrow() => Err(HandlerError::unavailable_for("not yet", DELAY)),
        _ => Ok(PartMade {
            key: (part % 2 == 0).then_some(key),
            part,
        }),
    }
}
