//! A limit per tenant keeps one tenant from delaying the others.

use std::time::Duration;

use futures_util::future::join_all;
use outbox::admin::{MessageFilter, MessageState};
use outbox_core::broker::{PublishingBroker, WireMessage};
use outbox_tests::eventually;

use super::support::{BURST, Workers, job, on_each_broker, worker};
use crate::{
    consume::{
        cell::{Broker, Cell},
        job_service::Step,
        publish::message,
    },
    support::shop::DEADLINE,
};

on_each_broker!(
    the_slow_failures_of_a_tenant_do_not_delay_the_retry_of_another,
    a_job_overtakes_the_burst_of_a_tenant_whose_calls_hang
);

/// Returns a job of `tenant` that has its own key.
fn of_tenant(tenant: &str, number: i64, steps: &[Step]) -> WireMessage {
    let mut message = message(&job(number, &number.to_string(), steps));
    message.headers.append("tenant", tenant.to_owned());
    message
}

/// The slots of the tenant are as many as the default concurrency of a consumer without tenants.
async fn a_job_overtakes_the_burst_of_a_tenant_whose_calls_hang(cell: Cell) {
    let mut workers = Workers::open(cell).await;
    workers
        .start(1, || worker().concurrency_per_tenant(16))
        .await;
    let world = &workers.world;
    let burst = Vec::from_iter((1..=BURST).map(|number| of_tenant("large", number, &[Step::Hang])));
    let publisher = world.bus.broker().publisher().await.unwrap();
    for chunk in burst.chunks(250) {
        let store = async |message: &WireMessage| match cell.broker {
            Broker::Database => publisher.publish(message.clone()).await.is_ok(),
            _ => world.store(message.clone()).await,
        };
        assert!(!join_all(chunk.iter().map(store)).await.contains(&false));
    }
    workers.until_calls(16).await;

    assert!(world.store(of_tenant("small", 0, &[])).await);
    workers.until_started(0).await;
    assert_eq!(workers.calls.started().len(), 17);
    assert_eq!(workers.calls.most_per_group(), 16);
    workers.calls.release(1..=BURST);
    workers.stop().await;
}

/// The failures of the large tenant take 64 s in all. Paced together with them, a retry would wait for 10 s or more.
async fn the_slow_failures_of_a_tenant_do_not_delay_the_retry_of_another(cell: Cell) {
    const DELAY: Duration = Duration::from_secs(2);
    let mut workers = Workers::open(cell).await;
    let per_tenant = || worker().concurrency(9).concurrency_per_tenant(8);
    workers.start(1, per_tenant).await;
    let world = &workers.world;
    let slow_failure = [Step::Sleep(Duration::from_secs(2)), Step::RetryAfter];
    for number in 1..=32 {
        assert!(world.store(of_tenant("large", number, &slow_failure)).await);
    }
    workers
        .until_rows("outbox_attempt WHERE next_attempt_at IS NOT NULL", 32)
        .await;

    assert!(
        world
            .store(of_tenant("small", 0, &[Step::UnavailableFor(DELAY)]))
            .await
    );
    let admin = world.real_clock_bus().admin().broker(world.broker());
    let mut filter = MessageFilter::default();
    filter.text = Some("down".to_owned());
    let due_at = eventually("the retry", DEADLINE, async || {
        let retries = admin
            .messages(MessageState::Retrying, &filter)
            .await
            .unwrap();
        retries.first()?.next_attempt_at
    })
    .await;
    let delay = due_at
        .duration_since(std::time::SystemTime::now())
        .unwrap_or_default();
    assert!(delay <= DELAY, "{delay:?}");
    workers.stop().await;
}
