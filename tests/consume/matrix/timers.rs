//! A handler's cancellation commits with its effect.

use std::time::Duration;

use outbox::PublishOptions;

use crate::consume::{
    cell::{Cell, matrix},
    job_service::{Mail, Step, jobs},
    world::World,
};

matrix!(a_timer_is_cancelled_with_the_effect);

async fn a_timer_is_cancelled_with_the_effect(cell: Cell) {
    let world = World::open(cell).await;
    let tx = world.bus.begin().await.unwrap();
    for number in 1..=6 {
        let later = PublishOptions::new().delay(Duration::from_hours(24));
        let timer = later.name(format!("job-{number}"));
        let set = world.bus.publish_with(&tx, &Mail(Duration::ZERO), timer);
        set.await.unwrap();
    }
    tx.commit().await.unwrap();
    let steps = |number| match number {
        3 => vec![Step::CancelTimer, Step::Reject],
        _ => vec![Step::CancelTimer],
    };
    world.publish(&jobs(6, steps)).await;
    let running = world.start().await;
    world.until_dead().await;
    world.until_effects(5).await;
    let tx = world.bus.begin().await.unwrap();
    for number in 1..=6 {
        let result = world.bus.cancel(&tx, format!("job-{number}")).await;
        assert_eq!(result.unwrap().is_cancelled(), number == 3, "{number}");
    }
    tx.commit().await.unwrap();
    world.finish(running, [1, 2, 4, 5, 6], &["rejected"]).await;
}
