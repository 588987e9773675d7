//! Each kind of failure has the same result in each cell. Only a message's own failure counts as an attempt.

use std::{sync::atomic::Ordering::SeqCst, time::Duration};

use outbox::{
    IntegrationEvent,
    admin::{MessageFilter, MessageState},
};
use outbox_tests::eventually;
use serde::{Deserialize, Serialize};

use crate::{
    consume::{
        cell::{Cell, Mode, matrix},
        job_service::{RETRY_AFTER, Step, jobs, third_has},
        world::World,
    },
    support::shop::DEADLINE,
};

matrix!(
    an_outage_of_twenty_minutes_only_delays,
    a_message_dies_after_its_attempts_and_is_replayed,
    rejected_and_undecodable_messages_die_at_once,
    unavailable_waits_for_a_day_without_an_attempt,
    a_requested_delay_holds,
    a_newer_version_waits_for_a_deploy,
    a_stop_and_a_broken_inbox_use_no_attempt,
);

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.jobs.added")]
struct Undecodable {}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.jobs.added", version = 2)]
struct Newer {}

async fn an_outage_of_twenty_minutes_only_delays(cell: Cell) {
    let world = World::open(cell).await;
    let mut jobs = jobs(3, |_| vec![Step::Fail]);
    jobs.iter_mut()
        .for_each(|job| job.key = Some("one".to_owned()));
    world.publish(&jobs).await;
    let running = world.start().await;
    let end = world.clock.now() + Duration::from_mins(20);
    world
        .until("twenty minutes", async || world.clock.now() > end)
        .await;
    world.until_stuck(&running, "times in a row").await;
    world.probe.repair();
    world.finish(running, 1..=3, &[]).await;
    assert!(cell.mode != Mode::Ordered || world.effects().await.is_sorted());
}

async fn a_message_dies_after_its_attempts_and_is_replayed(cell: Cell) {
    let world = World::open(cell).await;
    world.publish(&third_has(4, &Step::RetryAfter)).await;
    let (began, running) = (world.clock.now(), world.start().await);
    world.until_stuck(&running, "the carrier is busy").await;
    let letter = world.until_dead().await;
    assert_eq!(letter.attempts, 20);
    assert!(
        world.clock.now() > began + RETRY_AFTER * 15,
        "the handler's delay applies"
    );
    world.until_effects(3).await;
    world.assert_result([1, 2, 4], &["out-of-attempts"]).await;
    world.probe.repair();
    world.replay(&letter).await;
    world.finish(running, 1..=4, &[]).await;
    assert_eq!(world.probe.attempts(3).last(), Some(&1));
}

/// Two copies give one dead letter.
async fn rejected_and_undecodable_messages_die_at_once(cell: Cell) {
    let world = World::open(cell).await;
    let jobs = third_has(5, &Step::Reject);
    for _ in 0..2 {
        world.publish(&jobs).await;
        world.publish(&[Undecodable {}]).await;
    }
    let running = world.start().await;
    world
        .finish(running, [1, 2, 4, 5], &["rejected", "undecodable"])
        .await;
    assert!(
        world
            .dead_letters()
            .await
            .iter()
            .all(|letter| letter.attempts <= 2)
    );
}

async fn unavailable_waits_for_a_day_without_an_attempt(cell: Cell) {
    let world = World::open(cell).await;
    world.publish(&third_has(4, &Step::Unavailable)).await;
    let running = world.start().await;
    world.until_effects(3).await;
    world.until_stuck(&running, "the carrier is down").await;
    world.advance(Duration::from_hours(20)).await;
    world
        .until("more calls than attempts", async || {
            world.probe.attempts(3).len() > 24
        })
        .await;
    world.assert_result([1, 2, 4], &[]).await;
    world.advance(Duration::from_hours(4)).await;
    let letter = world.until_dead().await;
    assert_eq!(
        (letter.reason.as_str(), letter.attempts),
        ("unavailable", 0)
    );
    world.probe.repair();
    world.replay(&letter).await;
    world.finish(running, 1..=4, &[]).await;
}

async fn a_requested_delay_holds(cell: Cell) {
    let world = World::open(cell).await;
    let jobs = jobs(6, |number| match number {
        2 => vec![Step::UnavailableFor(RETRY_AFTER * 5)],
        4 => vec![Step::RetryAfter],
        _ => vec![],
    });
    world.publish(&jobs).await;
    let running = world.start().await;
    let calls = |number| world.probe.attempts(number).len();
    // The clock stands still.
    eventually("each job is done or waits", DEADLINE, async || {
        let waiting = world
            .admin()
            .messages(MessageState::Retrying, &MessageFilter::default())
            .await
            .unwrap();
        waiting.iter().filter(|it| it.error.is_some()).count() + world.effects().await.len() >= 6
    })
    .await;
    assert!(
        calls(2) <= 1 && calls(4) <= 1,
        "{} and {} calls",
        calls(2),
        calls(4)
    );

    let began = world.clock.now();
    world.until("three calls", async || calls(2) >= 3).await;
    assert!(world.clock.now() > began + RETRY_AFTER * 9);
    world.advance(Duration::from_hours(24)).await;
    world.release_keys().await;
    running.stop().await.unwrap();
    world
        .assert_result([1, 3, 5, 6], &["out-of-attempts", "unavailable"])
        .await;
    assert!(world.probe.attempts(2).iter().all(|attempt| *attempt == 1));
}

async fn a_newer_version_waits_for_a_deploy(cell: Cell) {
    let world = World::open(cell).await;
    let jobs = jobs(4, |_| vec![]);
    world.publish(&[Newer {}]).await;
    world.publish(&jobs[..3]).await;
    let (began, running) = (world.clock.now(), world.start().await);
    world.until_stuck(&running, "version").await;
    assert_eq!(world.until_dead().await.attempts, 0);
    assert!(world.clock.now() > began + Duration::from_mins(10));
    world.publish(&jobs[3..]).await;
    world.finish(running, 1..=4, &["newer-version"]).await;
}

async fn a_stop_and_a_broken_inbox_use_no_attempt(cell: Cell) {
    let world = World::open(cell).await;
    let runtime = world.bus.runtime().stop_timeout(Duration::from_millis(200));
    let running = world.start_runtime(runtime.consumer(cell.consumer())).await;
    world
        .run("ALTER TABLE outbox_inbox RENAME COLUMN processed_at TO other")
        .await;
    world.publish(&third_has(4, &Step::Hang)).await;
    world.until_stuck(&running, "inbox").await;
    world
        .run("ALTER TABLE outbox_inbox RENAME COLUMN other TO processed_at")
        .await;
    world
        .until("a handler hangs", async || world.probe.hangs.load(SeqCst))
        .await;
    assert!(running.stop().await.unwrap().abandoned > 0 || cell.mode == Mode::Shared);
    world.probe.repair();
    world.finish(world.start().await, 1..=4, &[]).await;
    assert!((1..=4).all(|number| world.probe.attempts(number).last() == Some(&1)));
}
