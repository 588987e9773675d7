//! Replays keep the order, the exclusion and the identity that new messages have.

use std::{sync::atomic::Ordering::SeqCst, time::Duration};

use outbox::{
    DeadKeyPolicy,
    admin::{Action, MessageFilter, ReplayOptions, Selection},
};
use outbox_tests::{Database, Operate, eventually};

use super::{
    cell::{Cell, Mode, matrix, on_servers},
    job_service::{Job, Step, jobs, of_one_key, redos},
    world::World,
};
use crate::support::shop::DEADLINE;

/// Makes a dead letter of job 1, with the key of [`of_one_key`]. Its replay runs `then`.
async fn reject_first_job(world: &World, then: Vec<Step>) -> outbox::admin::DeadLetterSummary {
    let mut first = of_one_key([1]);
    first[0].steps = [vec![Step::RejectOnce], then].concat();
    world.publish(&first).await;
    world.until_dead().await
}

/// Publishes a job of another key, and waits for its effect. The consumer has then seen all earlier messages.
async fn pass(world: &World, number: i64) {
    world
        .publish(&jobs(number, |_| Vec::new())[number as usize - 1..])
        .await;
    eventually("the other key", DEADLINE, async || {
        world.effects().await.contains(&number)
    })
    .await;
}

async fn a_new_message_waits_for_the_replay_of_its_key(cell: Cell) {
    let world = World::open(cell).await;
    let running = world.start().await;
    world
        .replay(&reject_first_job(&world, vec![Step::Hang]).await)
        .await;
    eventually("the replay", DEADLINE, async || {
        world.probe.hangs.load(SeqCst)
    })
    .await;

    world.publish(&of_one_key([2])).await;
    pass(&world, 3).await;
    assert_eq!(world.probe.attempts(2), [0; 0]);

    world.probe.repair();
    world.finish(running, 1..=3, &[]).await;
    assert_eq!(world.effects().await[1..], [3, 2]);
}
on_servers!(a_new_message_waits_for_the_replay_of_its_key:
    database = Database Ordered,
    jetstream = JetStream Ordered,
    #[cfg(feature = "rabbitmq")] rabbitmq = RabbitMq Ordered,
);

async fn a_replay_waits_for_the_running_message_of_its_key(cell: Cell) {
    let world = World::open(cell).await;
    let running = world.start_skipping(world.cell.consumer()).await;
    let letter = reject_first_job(&world, Vec::new()).await;
    let mut slow = of_one_key([2]);
    slow[0].steps = vec![Step::Hang];
    world.publish(&slow).await;
    eventually("the slow job", DEADLINE, async || {
        world.probe.hangs.load(SeqCst)
    })
    .await;

    world.replay(&letter).await;
    eventually("the replay waits", DEADLINE, async || {
        world
            .count("outbox_queue_claim WHERE state = 'blocked'")
            .await
            == 1
    })
    .await;
    assert_eq!(world.probe.attempts(1).len(), 1);

    world.probe.repair();
    world.finish(running, [1, 2], &[]).await;
    assert_eq!(world.effects().await, [2, 1]);
}
on_servers!(a_replay_waits_for_the_running_message_of_its_key:
    database = Database Ordered,
    jetstream = JetStream Ordered,
);

async fn a_replay_that_fails_again_blocks_its_key_again(cell: Cell) {
    let world = World::open(cell).await;
    let running = world
        .start_consumer(cell.consumer().on_dead_event(DeadKeyPolicy::Block))
        .await;
    // The letter's number then differs from its message's number in the stream.
    pass(&world, 5).await;
    let mut all = of_one_key(1..=3);
    all[0].steps = vec![Step::Reject];
    world.publish(&all).await;
    world.replay(&world.until_dead().await).await;
    eventually("the second rejection", DEADLINE, async || {
        world.count("outbox_dead_letter WHERE state = 'dead' AND replays = 1 AND blocking_seq IS NOT NULL").await == 1
    })
    .await;
    pass(&world, 4).await;
    assert_eq!(world.effects().await, [5, 4]);

    world.probe.repair();
    world.replay(&world.until_dead().await).await;
    world.finish(running, 1..=5, &[]).await;
    assert_eq!(world.effects().await, [5, 4, 1, 2, 3]);
}
on_servers!(a_replay_that_fails_again_blocks_its_key_again:
    database = Database Ordered,
    jetstream = JetStream Ordered,
);

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_counts_towards_the_concurrency() {
    let world = World::open(Cell::of(Mode::Plain, Database::Postgres)).await;
    let running = world
        .start_consumer(Mode::Plain.consumer().concurrency(1))
        .await;
    let letter = reject_first_job(&world, vec![Step::Sleep(Duration::from_millis(200))]).await;
    world
        .publish(&jobs(20, |_| vec![Step::Sleep(Duration::from_millis(100))])[1..])
        .await;
    world.replay(&letter).await;
    world.finish(running, 1..=20, &[]).await;
    assert_eq!(world.probe.most_at_once.load(SeqCst), 1);
}

matrix!(the_original_of_an_edited_letter_is_a_copy);

async fn the_original_of_an_edited_letter_is_a_copy(cell: Cell) {
    let world = World::open(cell).await;
    let running = world.start().await;
    let original = jobs(1, |_| vec![Step::Reject]);
    world.publish(&original).await;
    let letter = world.until_dead().await;

    let edited = Job {
        steps: Vec::new(),
        ..original[0].clone()
    };
    let edit = Action::Edit(letter.id.into(), serde_json::to_vec(&edited).unwrap());
    assert!(world.admin().act(edit).await.unwrap());
    world.until_effects(1).await;
    world.settle(&running).await;

    world.publish(&original).await;
    world.finish(running, [1], &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_that_no_process_takes_is_reported() {
    let world = World::open(Cell::of(Mode::Plain, Database::Sqlite)).await;

    let running = world.start().await;
    reject_first_job(&world, Vec::new()).await;

    // A graceful stop waits for the running poll for replays. After a drop, that poll could still claim the replay.
    running.stop().await.unwrap();

    // The process counts as running again. The replay has been due for two minutes.
    world
        .run("UPDATE outbox_process SET stopped_at = NULL")
        .await;
    world.run("UPDATE outbox_dead_letter SET state = 'replaying', replays = 1, paced_by = 0, replay_at = dead_at").await;
    world.clock.advance(Duration::from_mins(2));
    let problems = world.admin().overview().await.problems;
    let stalled = problems
        .iter()
        .find(|it| it.summary().contains("replays that are due"));
    assert!(stalled.is_some_and(|it| !it.is_notice()), "{problems:?}");
}

async fn a_queued_replay_keeps_the_order_of_an_added_handler(database: Database) {
    let world = World::open(Cell::of(Mode::Ordered, database)).await;
    let old = world.start_skipping(world.cell.consumer()).await;
    let mut other = jobs(9, |_| vec![Step::RejectOnce]).split_off(8);
    other[0].key = Some("other".to_owned());
    world.publish(&other).await;
    let letter = world.until_dead().await;
    old.stop().await.unwrap();

    // The only handler hangs, so the later messages stay in the queue.
    let busy = Mode::Ordered.consumer().concurrency(1);
    let busy = world.start_consumer(busy).await;
    let hanging = |number: i64| Job {
        number,
        key: Some(number.to_string()),
        steps: vec![Step::Hang],
    };
    world.publish(&Vec::from_iter((10..=49).map(hanging))).await;
    for number in [1, 3] {
        world.publish(&redos([number])).await;
        world.publish(&of_one_key([number + 1])).await;
    }
    eventually("the backlog", DEADLINE, async || {
        world.count("outbox_queue_message").await == 42
    })
    .await;
    world.replay(&letter).await;
    eventually("the replay in the queue", DEADLINE, async || {
        world.count("outbox_queue_message").await == 43
    })
    .await;
    // The stop begins before the handler continues, so the consumer takes no further message.
    let (stopped, ()) = tokio::join!(biased; busy.stop(), async { world.probe.repair() });
    stopped.unwrap();

    let new = world.start_consumer(Mode::Ordered.larger_consumer()).await;
    world.finish(new, (1..=4).chain(9..=49), &[]).await;
    let mut effects = world.effects().await;
    effects.retain(|number| *number <= 4);
    assert_eq!(effects, [1, 2, 3, 4]);
}
outbox_tests::test_on!(a_queued_replay_keeps_the_order_of_an_added_handler: postgres, mariadb, mysql);

/// The backlog takes longer than the 30 seconds for which a canary waits without progress.
#[tokio::test(flavor = "multi_thread")]
async fn a_canary_waits_behind_the_backlog_of_an_ordered_consumer() {
    let world = World::open(Cell::of(Mode::Ordered, Database::Postgres)).await;
    let running = world
        .start_on_real_clock(Mode::Ordered.consumer().concurrency(1))
        .await;
    let job = |number: i64| Job {
        number,
        key: Some(number.to_string()),
        steps: vec![match number {
            ..=5 => Step::RejectOnce,
            _ => Step::Sleep(Duration::from_millis(500)),
        }],
    };
    world.publish(&Vec::from_iter((1..=75).map(job))).await;
    eventually("the dead letters", DEADLINE, async || {
        world.dead_letters().await.len() == 5
    })
    .await;

    let all = Selection::Matching(MessageFilter::for_consumer("worker"));
    let admin = world.real_clock_bus().admin();
    assert!(
        admin
            .act(Action::StartReplay(all, ReplayOptions::default()))
            .await
            .unwrap()
    );
    world.await_effects(75).await;
    running.stop().await.unwrap();
}
