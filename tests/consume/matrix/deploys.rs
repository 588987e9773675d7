//! Releases add and remove handlers and consumers.

use std::assert_matches;

use outbox::{
    IntegrationEvent,
    admin::{Action, AdminError, SubjectRemoval},
    handlers,
};
use outbox_tests::Operate;

use crate::consume::{
    cell::{Cell, Mode, matrix},
    job_service::{Mail, of_one_key, redos, send},
    world::World,
};

matrix!(direct: an_added_handler_gets_the_events_that_were_published_before);
matrix!(sources: an_added_handler_gets_the_events_that_follow_its_start);
matrix!(a_removed_handler_and_a_removed_consumer_leave_nothing_behind);

async fn an_added_handler_gets_the_events_that_were_published_before(cell: Cell) {
    let world = World::open(cell).await;
    // The publisher is deployed first, and the old worker passes the new events.
    let old = world.start().await;
    world.publish(&redos(1..=3)).await;
    world.publish(&of_one_key([100])).await;
    world.until_effects(1).await;
    // The publisher continues while no worker runs.
    old.stop().await.unwrap();
    for number in [4, 6] {
        world.publish(&of_one_key([number])).await;
        world.publish(&redos([number + 1])).await;
    }
    let new = world.start_consumer(cell.larger_consumer()).await;
    world.until_effects(8).await;
    // An old worker restarts beside the new one.
    let old = world.start().await;
    world.publish(&redos(8..=15)).await;
    world.until_effects(16).await;
    old.stop().await.unwrap();
    world.finish(new, (1..=15).chain([100]), &[]).await;
    let effects = world.effects().await;
    assert!(
        cell.mode != Mode::Ordered || effects[1..].is_sorted(),
        "{effects:?}"
    );
}

/// RabbitMQ refuses an earlier event, so a relay would hold it. In Kafka, the old worker has passed it, which is a reported loss.
#[cfg(any(feature = "kafka", feature = "rabbitmq"))]
async fn an_added_handler_gets_the_events_that_follow_its_start(cell: Cell) {
    let world = World::open(cell).await;
    let old = world.start().await;
    let early = crate::consume::publish::message(&redos([1])[0]);
    assert_eq!(world.store(early).await, cell.broker.keeps_all_messages());
    world.publish(&of_one_key([2])).await;
    world.until_effects(1).await;
    world.settle(&old).await;
    // The old worker still reads from the broker for both.
    let new = world.start_consumer(cell.larger_consumer()).await;
    world.publish(&redos(3..=9)).await;
    world.publish(&of_one_key([10])).await;
    world.until_effects(9).await;
    old.stop().await.unwrap();
    if cell.broker.keeps_all_messages() {
        world.until_stuck(&new, "has skipped records").await;
        let acknowledge = Action::AcknowledgeLoss("worker".to_owned());
        world.admin().act(acknowledge).await.unwrap();
    }
    world.finish(new, 2..=10, &[]).await;
    let effects = world.effects().await;
    assert!(
        cell.mode != Mode::Ordered || effects.is_sorted(),
        "{effects:?}"
    );
}

async fn a_removed_handler_and_a_removed_consumer_leave_nothing_behind(cell: Cell) {
    let world = World::open(cell).await;
    world.declare("mailer", Mail::SUBJECT).await;
    let runtime = world.bus.runtime().consumer(cell.larger_consumer());
    let old = world.start_runtime(runtime.consumer(handlers![send])).await;
    world.publish(&redos([1])).await;
    world.publish(&[Mail(Default::default())]).await;
    world.settle(&old).await;
    let refused = world.remove_consumer("mailer").await;
    assert_matches!(&refused, Err(AdminError::Refused(why)) if why.contains("still runs"));
    old.stop().await.unwrap();

    // In an ordered consumer, each of these events blocks its key.
    let mut unhandled = redos(2..=4);
    for event in &mut unhandled {
        event.key = Some(event.number.to_string());
    }
    world.publish(&unhandled).await;
    world
        .publish(&[Mail(std::time::Duration::from_millis(1))])
        .await;
    world.publish(&of_one_key([5])).await;
    let new = world.start().await;
    world.remove_consumer("mailer").await.unwrap();
    assert_matches!(
        world.remove_consumer("mailer").await,
        Err(AdminError::UnknownName { .. })
    );
    world.until_effects(2).await;
    world
        .until("the dead letters", async || {
            world.dead_letters().await.len() == 3
        })
        .await;
    let removal = SubjectRemoval::new("worker", "shop.jobs.reopened");
    world
        .admin()
        .act(Action::RemoveSubject(removal))
        .await
        .unwrap();
    // A letter that blocks its key stays in the queue.
    if cell.mode != Mode::Ordered {
        world.settle(&new).await;
    }
    new.stop().await.unwrap();
    assert_eq!(world.effects().await, [1, 5]);
    let consumers = world.consumers().await;
    assert_eq!(consumers.len(), 1, "{consumers:?}");
    assert_eq!(consumers[0].subjects, ["shop.jobs.added"]);
    assert_eq!(
        world
            .count("outbox_inbox WHERE processed_at IS NOT NULL")
            .await,
        2
    );

    // The deploy is rolled back.
    let old = world.start_consumer(cell.larger_consumer()).await;
    world.publish(&redos([6])).await;
    // The dead letters need no operator. With the backfill, they repeat no effect.
    world.until_effects(6).await;
    world.finish(old, 1..=6, &[]).await;
}
