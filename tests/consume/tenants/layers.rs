//! Layers pass values to handlers, return the errors of handlers, and their failures are found by tenant.

use outbox::{
    BoxError, Envelope, Extension, HandlerError, Isolation, PublishOptions, handler, handlers,
    middleware::{Delivery, DeliveryOutcome, Next, from_fn},
};
use outbox_tests::{Database, Log};
use sea_orm::DatabaseTransaction;
use tracing_subscriber::filter::LevelFilter;

use super::support::{Run, consumer_with_tx, note};
use crate::consume::{
    cell::{Broker, Cell, Library, Mode},
    world::World,
};

on_both_brokers!(databases: a_handler_takes_a_value_of_a_layer, a_batch_has_one_tenant);
on_both_brokers!(libraries: a_layer_returns_the_errors_of_a_handler);

#[derive(Clone)]
struct Plan(String);

async fn a_handler_takes_a_value_of_a_layer(cell: Cell) {
    async fn load_plan(mut delivery: Delivery, next: Next) -> Result<DeliveryOutcome, BoxError> {
        if let Some(plan) = delivery
            .tenant()
            .map(|tenant| Plan(format!("plan of {tenant}")))
        {
            delivery.extensions_mut().insert(plan);
        }
        next.run(delivery).await
    }

    #[handler(consumer = "plans", max_attempts = 1, isolation = Isolation::Serializable)]
    async fn bill(
        _: Run,
        Extension(plan): Extension<Plan>,
        tx: &DatabaseTransaction,
    ) -> Result<(), BoxError> {
        note(tx, plan.0).await
    }

    let world = World::with_notes(cell, |bus| bus).await;
    let running = world
        .serve([handlers![bill].layer(from_fn(load_plan))])
        .await;
    world
        .commit_as("a", &Run::new(""), PublishOptions::new())
        .await;
    world.expect_notes(&["plan of a"]).await;
    world
        .commit(&Run::new(""), PublishOptions::new())
        .await
        .unwrap();
    let letter = world.until_dead().await;
    assert!(
        letter.error.contains("Plan") && letter.error.contains("extensions_mut"),
        "{letter:?}"
    );
    running.stop().await.unwrap();
}

async fn a_layer_returns_the_errors_of_a_handler(cell: Cell) {
    async fn guard(delivery: Delivery, next: Next) -> Result<DeliveryOutcome, HandlerError> {
        if delivery.tenant() == Some("blocked") {
            return Err(HandlerError::reject("the tenant is blocked"));
        }
        Ok(next.run(delivery).await?)
    }

    async fn wrap(delivery: Delivery, next: Next) -> anyhow::Result<DeliveryOutcome> {
        next.run(delivery).await.map_err(anyhow::Error::from_boxed)
    }

    let world = World::with_notes(cell, |bus| bus).await;
    let consumer = consumer_with_tx(cell)
        .layer(from_fn(guard))
        .layer(from_fn(wrap));
    let running = world.serve([consumer]).await;
    for tenant in ["blocked", "free"] {
        world
            .commit_as(tenant, &Run::note("'{tenant}'"), PublishOptions::new())
            .await;
    }
    let letter = world.until_dead().await;
    assert_eq!(
        (letter.reason.as_str(), letter.attempts),
        ("rejected", 1),
        "{letter:?}"
    );
    world.expect_notes(&["free"]).await;
    running.stop().await.unwrap();
}

async fn a_batch_has_one_tenant(cell: Cell) {
    #[handler(consumer = "batches")]
    async fn count(runs: Vec<Envelope<Run>>, tx: &DatabaseTransaction) -> Result<(), BoxError> {
        let of_batch = outbox::current_tenant().unwrap_or_default();
        for run in runs {
            note(
                tx,
                format!("{} in {of_batch}", run.tenant().unwrap_or_default()),
            )
            .await?;
        }
        Ok(())
    }

    let world = World::with_notes(cell, |bus| bus).await;
    for tenant in ["a", "b"].repeat(4) {
        world
            .commit_as(tenant, &Run::new(""), PublishOptions::new())
            .await;
    }
    let running = world.serve([handlers![count]]).await;
    world
        .expect_notes(&[["a in a"; 4], ["b in b"; 4]].concat())
        .await;
    running.stop().await.unwrap();
}

/// The log is that of one thread, so the runtime has only this thread.
#[tokio::test]
async fn a_failure_is_logged_with_its_tenant_key_and_correlation_id() {
    for (broker, library) in [
        (Broker::Database, Library::SeaOrm),
        (Broker::JetStream, Library::Sqlx),
    ] {
        let cell = Cell {
            library,
            broker,
            ..Cell::of(Mode::Plain, Database::Postgres)
        };
        let world = World::with_notes(cell, |bus| bus).await;
        let (log, _guard) = Log::of_this_thread(LevelFilter::WARN);
        let consumer = consumer_with_tx(cell).options(|it| it.max_attempts(2));
        let running = world.serve([consumer]).await;
        let options = PublishOptions::new().correlation_id("checkout-3");
        world
            .commit_as("acme", &Run::new("SELECT missing_column"), options)
            .await;
        world.until_dead().await;
        running.stop().await.unwrap();
        let mut failures = log.lines();
        failures.retain(|line| line.contains("missing_column"));
        assert!(failures.len() >= 2, "{failures:#?}");
        for line in failures {
            let fields = [
                "tenant=\"acme\"",
                "key=\"7\"",
                "correlation_id=\"checkout-3\"",
            ];
            assert!(fields.iter().all(|field| line.contains(field)), "{line}");
        }
    }
}
