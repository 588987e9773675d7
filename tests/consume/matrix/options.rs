//! Options and layers mean the same in each cell.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, atomic::Ordering::SeqCst},
    time::Duration,
};

use outbox::{
    AnyTransaction, Backoff, BoxError, InboxLayer,
    extract::Rejection,
    middleware::{self, Delivery, DeliveryError, HandledDelivery, Next, TransactionalDelivery},
};
use sea_orm::ConnectionTrait;
use tower::{ServiceBuilder, util::MapErrLayer};

use crate::consume::{
    cell::{Cell, Mode, matrix},
    job_service::{Step, third_has},
    world::World,
};

matrix!(
    time_out_attempts_backoff_and_concurrency_apply,
    layers_see_failures_and_share_the_transaction
);

async fn time_out_attempts_backoff_and_concurrency_apply(cell: Cell) {
    let world = World::open(cell).await;
    world.publish(&third_has(6, &Step::Hang)).await;
    let consumer = cell.consumer().concurrency(1).options(|options| {
        let backoff = Backoff::fixed(Duration::from_mins(50));
        options
            .timeout(Duration::from_secs(2))
            .max_attempts(2)
            .backoff(backoff)
    });
    let (began, running) = (world.clock.now(), world.start_consumer(consumer).await);
    world.until_stuck(&running, "longer than 2s").await;
    assert_eq!(world.until_dead().await.attempts, 2);
    assert!(world.clock.now() > began + Duration::from_mins(25));
    world
        .finish(running, [1, 2, 4, 5, 6], &["out-of-attempts"])
        .await;
    assert_eq!(world.probe.most_at_once.load(SeqCst), 1);
}

/// Writes one row per message after the handler, and then rejects job 6.
async fn audit(
    request: TransactionalDelivery,
    next: Next<TransactionalDelivery>,
) -> Result<HandledDelivery, BoxError> {
    let takes_tx = request.delivery().state() != Some(&Mode::WithoutTransaction);
    assert_eq!(request.tx::<AnyTransaction>().is_some(), takes_tx);
    let handled = next.run(request).await?;
    let tx = handled.context().begin_as::<AnyTransaction>().await?;
    let keys: Vec<_> = handled
        .delivery()
        .envelopes()
        .map(|message| message.key.clone())
        .collect();
    for key in keys {
        tx.execute_unprepared("INSERT INTO mails (number) VALUES (1)")
            .await?;
        if key.as_deref() == Some("6") {
            return Err(Rejection::new("the audit refuses").into());
        }
    }
    Ok(handled)
}

async fn layers_see_failures_and_share_the_transaction(cell: Cell) {
    let world = World::open(cell).await;
    world.publish(&third_has(24, &Step::Reject)).await;
    let seen = Arc::<Mutex<BTreeSet<&str>>>::default();
    let witness = |position| {
        let seen = Arc::clone(&seen);
        MapErrLayer::new(move |error: BoxError| {
            seen.lock()
                .unwrap()
                .extend(error.is::<DeliveryError>().then_some(position));
            error
        })
    };
    let consumer = cell.consumer().stack(|router| {
        ServiceBuilder::new()
            .concurrency_limit(8)
            .layer(middleware::from_fn(|delivery: Delivery, next: Next| {
                next.run(delivery)
            }))
            .layer(witness("outer"))
            .layer(InboxLayer::new(&world.bus))
            // A transaction must not wait for this permit while the permit's owner waits for the transaction.
            .concurrency_limit(1)
            .layer(middleware::from_fn(audit))
            .layer(witness("inner"))
            .service(router)
    });
    let runtime = world
        .bus
        .runtime()
        .state(cell.mode)
        .layer(witness("runtime"));
    // No time-out ends a deadlock within this test.
    let consumer = consumer.options(|options| options.timeout(Duration::from_hours(1)));
    let running = world.start_runtime(runtime.consumer(consumer)).await;
    let handled = (1..=24).filter(|number| ![3, 6].contains(number));
    world
        .finish(running, handled, &["rejected", "rejected"])
        .await;
    assert_eq!(world.count("mails").await, 22);
    assert_eq!(*seen.lock().unwrap(), ["inner", "outer", "runtime"].into());
}
