//! The saga `tasting`. It has the key of a meal, asks the same kitchen, and ends with the outcome of its one step.

use outbox::{
    Context, Dead, HandlerError, handler,
    saga::{MaybeEnded, NewSaga, Saga, SagaState},
};
use sea_orm::DatabaseTransaction;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    kitchen::{Cook, Cooked},
    meal::MealOrdered,
    tables::{Asker, Outcome},
};

#[derive(Debug, Serialize, Deserialize, SagaState)]
#[saga(name = "tasting")]
pub(super) struct Tasting {
    meal: i64,
    request: Uuid,
}

/// The step is published before the saga starts, unlike those of a meal.
#[handler(consumer = "tastings")]
pub(super) async fn start_tasting(
    order: MealOrdered,
    tasting: NewSaga<Tasting>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    let asker = Asker::saga::<Tasting>(order.meal, &cx);
    let request = asker.ask(order.tasting, tx, &cx).await?;
    tasting.start(Tasting {
        meal: order.meal,
        request,
    });
    Ok(())
}

#[handler(consumer = "tastings")]
pub(super) async fn sample_cooked(
    cooked: Cooked,
    tasting: MaybeEnded<Tasting>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    let MaybeEnded::Open(tasting) = tasting else {
        let asker = Asker::saga::<Tasting>(cooked.meal, &cx);
        let recording = asker.record_outcome(tx, cooked.request, Outcome::Late, Some(&cx));
        return Ok(recording.await?);
    };
    finish(tasting, cooked.request, Outcome::Reply, tx, &cx).await
}

#[handler(consumer = "tastings")]
pub(super) async fn sample_failed(
    dead: Dead<Cook>,
    tasting: MaybeEnded<Tasting>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    let MaybeEnded::Open(tasting) = tasting else {
        return Ok(());
    };
    finish(tasting, dead.id, Outcome::Dead, tx, &cx).await
}

async fn finish(
    mut tasting: Saga<Tasting>,
    request: Uuid,
    outcome: Outcome,
    tx: &DatabaseTransaction,
    cx: &Context,
) -> Result<(), HandlerError> {
    let asker = Asker::saga::<Tasting>(tasting.meal, cx);
    asker.record_outcome(tx, request, outcome, Some(cx)).await?;
    if request == tasting.request {
        asker.record_end(tx, 0).await?;
        tasting.complete();
    }
    Ok(())
}
