//! A dead letter of an ordered consumer keeps the order of its key.

use outbox::admin::MessageFilter;
use outbox_tests::Operate;

use crate::consume::{
    cell::{Cell, matrix},
    job_service::{Step, of_one_key},
    world::World,
};

matrix!(a_dead_letter_keeps_the_order_of_its_key);

async fn a_dead_letter_keeps_the_order_of_its_key(cell: Cell) {
    let world = World::open(cell).await;
    let mut jobs = of_one_key(1..=4);
    jobs[0].steps = vec![Step::Reject];
    jobs[3].key = Some("other".to_owned());
    world.publish(&jobs).await;
    let running = world.start_consumer(cell.consumer().ordered()).await;
    let letter = world.until_dead().await;
    world.until_effects(1).await;
    let fails_check = async || {
        let problems = world.admin().overview().await.problems;
        let mut failures = problems.iter().filter(|problem| !problem.is_notice());
        failures.any(|problem| problem.dead_letter() == Some(letter.id))
    };
    world
        .until("the blocked key, or a wrong effect", async || {
            fails_check().await || world.count("effects").await > 1
        })
        .await;
    assert_eq!(world.effects().await, [4]);

    world.probe.repair();
    let all = MessageFilter::default();
    assert!(world.admin().replay(all).await.unwrap());
    world.until_effects(4).await;
    assert_eq!(world.effects().await, [4, 1, 2, 3]);
    world.finish(running, 1..=4, &[]).await;
}
