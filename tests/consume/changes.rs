//! A deploy changes an ordered consumer while messages wait.

use outbox::admin::{Action, MessageFilter, MessageState};
use outbox_tests::{Database, Operate, eventually};

use super::{
    cell::{Broker, Cell, Library, Mode},
    job_service::{Step, jobs, of_one_key},
    world::{World, problems},
};
use crate::support::shop::DEADLINE;

#[tokio::test(flavor = "multi_thread")]
async fn health_says_why_a_newly_ordered_consumer_waits() {
    let world = World::open(Cell {
        library: Library::SeaOrm,
        broker: Broker::JetStream,
        mode: Mode::Ordered,
        database: Database::Sqlite,
    })
    .await;
    let (admin, all) = (world.admin(), MessageFilter::default());
    let old = world.start_consumer(Mode::Plain.consumer()).await;
    world.publish(&jobs(1, |_| vec![Step::RetryAfter])).await;
    eventually("a retry", DEADLINE, async || {
        admin
            .messages(MessageState::Retrying, &all)
            .await
            .unwrap()
            .pop()
    })
    .await;
    old.stop().await.unwrap();

    world.probe.repair();
    let new = world.start().await;
    world.publish(&of_one_key([2])).await;
    eventually("the reason", DEADLINE, async || {
        problems(&new)
            .iter()
            .any(|it| it.contains("outbox retry --consumer worker"))
    })
    .await;
    assert!(admin.act(Action::RetryNow(all.into())).await.unwrap());
    world.finish(new, [1, 2], &[]).await;
}
