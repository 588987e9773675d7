//! Handlers and the inbox as tower services.

use std::{sync::Arc, time::Duration};

use outbox::State;
use outbox::{
    BoxError, Bus, Consumer, Context, HandlerError, InboxLayer,
    error::HandlerErrorKind,
    extract::Rejection,
    handler, handlers,
    middleware::{
        Delivery, DeliveryErrorKind, HandledDelivery, Next, TransactionalDelivery, from_fn,
    },
};
use outbox_tests::Database;
use sea_orm::TransactionTrait;
use tokio::sync::Semaphore;
use tower::{Layer, ServiceExt, layer::util::Identity};

use super::{
    cell::{Cell, Mode},
    job_service::{
        Job, Mail, Step, jobs, sql, third_has, work, work_in_batches, work_without_transaction,
    },
    world::World,
};

async fn open() -> World {
    World::open(Cell::of(Mode::Plain, Database::Sqlite)).await
}

fn delivery(world: &World, job: &Job) -> Delivery {
    Delivery::test(job).unwrap().with_state(world.probe.clone())
}

/// Has no effect, and leaves a clone of its context in another task.
#[handler(consumer = "worker")]
async fn note(_: Mail, cx: Context) -> Result<(), HandlerError> {
    cx.begin().await?;
    let clone = cx.clone();
    tokio::spawn(async move {
        std::future::pending::<()>().await;
        drop(clone);
    });
    Ok(())
}

#[tokio::test]
async fn a_handler_is_called_with_oneshot() {
    let world = open().await;
    let jobs = third_has(3, &Step::Reject);
    let tx = Arc::new(world.db.connection.begin().await.unwrap());
    let request = |delivery| TransactionalDelivery::test(delivery).with_transaction(tx.clone());

    let first = request(delivery(&world, &jobs[0]).with_header("tenant", "ada"));
    let handled = work_without_transaction::service()
        .oneshot(first)
        .await
        .unwrap();
    assert_eq!(handled.context().headers().get("tenant"), Some("ada"));
    drop(handled);

    let batch = Delivery::test_batch(&jobs[1], &jobs[2..])
        .unwrap()
        .with_state(world.probe.clone());
    let error = work_in_batches::service()
        .oneshot(request(batch))
        .await
        .unwrap_err();
    assert_eq!(
        error.kind(),
        DeliveryErrorKind::Handler(HandlerErrorKind::Reject)
    );
    Arc::into_inner(tx).unwrap().commit().await.unwrap();
    assert_eq!(world.effects().await, [1, 2, 3]);
}

#[tokio::test]
async fn the_inbox_is_called_with_oneshot() {
    let world = open().await;
    let service = InboxLayer::new(&world.bus).layer(work::service());
    let delivery = delivery(&world, &jobs(1, |_| vec![])[0]);
    for is_duplicate in [false, true] {
        let outcome = service.clone().oneshot(delivery.clone()).await.unwrap();
        assert_eq!(outcome.is_duplicate(), is_duplicate);
    }
    world.assert_result([1], &[]).await;
}

#[tokio::test]
async fn a_layer_cannot_turn_a_failure_into_a_success() {
    async fn forge(
        request: TransactionalDelivery,
        next: Next<TransactionalDelivery>,
    ) -> Result<HandledDelivery, BoxError> {
        #[handler(consumer = "worker")]
        async fn nothing(_: Job) -> Result<(), HandlerError> {
            Ok(())
        }
        let other = TransactionalDelivery::test(request.delivery().clone());
        next.run(request).await.unwrap_err();
        Ok(nothing::service().oneshot(other).await?)
    }
    let world = open().await;
    let service = InboxLayer::new(&world.bus).layer(from_fn(forge).layer(work::service()));
    let delivery = delivery(&world, &jobs(1, |_| vec![Step::Fail])[0]);
    service.oneshot(delivery).await.unwrap_err();
    world.assert_result([], &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_has_its_own_layer() {
    async fn refuse(
        _: TransactionalDelivery,
        _: Next<TransactionalDelivery>,
    ) -> Result<HandledDelivery, BoxError> {
        Err(Rejection::new("no jobs today").into())
    }
    let world = open().await;
    world.publish(&jobs(1, |_| vec![])).await;
    world.publish(&[Mail(Duration::ZERO)]).await;
    let running = world
        .start_consumer(handlers![note, work.layer(from_fn(refuse))])
        .await;
    world.finish(running, [], &["rejected"]).await;
    assert_eq!(world.count("outbox_inbox").await, 1);
}

/// To the second call of a retry layer, and after a time-out, the message looks like a duplicate.
#[tokio::test(flavor = "multi_thread")]
async fn no_layer_hides_an_ended_transaction() {
    for end in ["COMMIT", "ROLLBACK"] {
        let world = open().await;
        world
            .publish(&jobs(1, |_| vec![sql(end), Step::Hang]))
            .await;
        let timeout = tower::timeout::TimeoutLayer::new(Duration::from_secs(1));
        let retry = tower::retry::RetryLayer::new(crate::consume::layers::Again(1));
        let running = world
            .start_consumer(handlers![work].layer(timeout).layer(retry))
            .await;
        world.settle(&running).await;
        assert_eq!(world.dead_letters().await[0].reason, "transaction-ended");
        assert_eq!(world.probe.attempts(1).len(), 1, "{end}");
        running.stop().await.unwrap();
    }
}

/// The driver rolls back if the `begin` of a savepoint is cancelled. That is not the handler's ROLLBACK.
async fn a_time_out_among_savepoints_is_an_ordinary_failure(database: Database) {
    #[handler(consumer = "worker", timeout = Duration::from_millis(100), max_attempts = 3)]
    async fn nest(_: Job, tx: &sea_orm::DatabaseTransaction) -> Result<(), BoxError> {
        loop {
            sea_orm::TransactionTrait::begin(tx).await?.commit().await?;
        }
    }
    let world = World::open(Cell::of(Mode::Plain, database)).await;
    world.publish(&jobs(6, |_| vec![])).await;
    let running = world.start_consumer(handlers![nest]).await;
    world
        .until("the end", async || world.is_settled().await)
        .await;
    running.stop().await.unwrap();
    world.assert_result([], &["out-of-attempts"; 6]).await;
}

outbox_tests::test_on!(a_time_out_among_savepoints_is_an_ordinary_failure: postgres, sqlite);

#[tokio::test]
async fn options_that_contradict_each_other_are_refused() {
    let world = open().await;
    let stack =
        |consumer: Consumer, bus: &Bus| consumer.stack(|router| InboxLayer::new(bus).layer(router));
    let stacked = || stack(handlers![note], &world.bus);
    for (consumer, expected) in [
        (
            stack(handlers![note], &open().await.bus),
            "the runtime's bus",
        ),
        (stack(stacked(), &world.bus), "`stack` twice"),
        (stacked().without_inbox(), "its `stack` has an inbox"),
        (
            stacked().layer_in_transaction(Identity::new()),
            "move the layer into the stack",
        ),
        (
            handlers![note].messages_per_transaction(8),
            "takes no transaction",
        ),
    ] {
        let error = world
            .bus
            .runtime()
            .consumer(consumer)
            .start()
            .await
            .unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}

/// The lock in the database expires, as during an outage, and a copy arrives.
#[tokio::test(flavor = "multi_thread")]
async fn a_process_does_not_call_another_service_twice_at_once() {
    #[handler(consumer = "worker")]
    async fn charge(_: Job, calls: State<Arc<Semaphore>>) -> Result<(), HandlerError> {
        calls.add_permits(1);
        std::future::pending().await
    }
    let (world, calls) = (open().await, Arc::new(Semaphore::new(0)));
    world.publish(&jobs(1, |_| vec![])).await;
    let _running = world
        .start_runtime(
            world
                .bus
                .runtime()
                .state(calls.clone())
                .consumer(handlers![charge]),
        )
        .await;
    calls.acquire().await.unwrap().forget();
    world
        .until("redeliveries", async || {
            world.advance(Duration::from_mins(1)).await;
            world.count("outbox_queue_claim WHERE deliveries > 5").await == 1
        })
        .await;
    assert_eq!(calls.available_permits(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_constraint_that_rolls_back_fails_one_message_of_a_batch() {
    let world = World::open(Cell::of(Mode::Batch, Database::Sqlite)).await;
    world.run("CREATE TRIGGER refuse BEFORE INSERT ON effects WHEN NEW.number = 3 BEGIN SELECT RAISE(ROLLBACK, 'no'); END").await;
    world.publish(&jobs(5, |_| vec![])).await;
    let running = world.start().await;
    world.until_effects(4).await;
    world.run("DROP TRIGGER refuse").await;
    world.finish(running, 1..=5, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handled_message_does_not_become_a_dead_letter() {
    let reject_afterwards = from_fn(async |delivery: Delivery, next: Next| {
        next.run(delivery).await?;
        Err::<_, outbox::BoxError>(Rejection::new("too late").into())
    });
    let world = open().await;
    world.publish(&jobs(1, |_| vec![])).await;
    world
        .finish(
            world
                .start_consumer(handlers![work].layer(reject_afterwards))
                .await,
            [1],
            &[],
        )
        .await;
}
