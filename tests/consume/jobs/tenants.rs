//! A limit per tenant keeps one tenant from delaying the others.

use futures_util::future::join_all;
use outbox::Tenant;
use outbox_core::broker::{PublishingBroker, WireMessage};

use super::support::{BURST, Workers, job, on_each_broker, worker};
use crate::consume::{
    cell::{Broker, Cell},
    publish::message,
    service::Step,
};

on_each_broker!(a_job_overtakes_the_burst_of_a_tenant_whose_calls_hang);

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
        .start(1, || {
            worker().concurrency_per_tenant(16, Tenant::header("Tenant"))
        })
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
