//! A build without a handler runs beside one with the handler, or after it.

use std::{
    assert_matches,
    time::{Duration, Instant},
};

use outbox::{
    Consumer, StartAt,
    admin::{Action, AdminError, Advice, Step, SubjectRemoval},
};
use outbox_tests::{Database, Log, Operate, count_messages, eventually, set_periods};
use tracing::level_filters::LevelFilter;

use crate::{
    admin::command_line::Cli,
    consume::{
        cell::{Broker, Cell, Library, Mode, matrix},
        job_service::{Job, jobs, of_one_key, redos},
        world::World,
    },
    support::shop::DEADLINE,
};

matrix!(
    a_restart_beside_an_older_build_loses_nothing,
    a_rollback_of_an_added_handler_loses_nothing,
    a_removed_subject_gets_no_further_messages,
);

const SUBJECT: &str = "shop.jobs.reopened";

/// No backfill brings back a message that this consumer has missed.
fn from_now(consumer: Consumer) -> Consumer {
    consumer.start_at(StartAt::Now)
}

/// A job whose key no other message has.
fn other_job(number: i64) -> [Job; 1] {
    [Job {
        number,
        key: Some(number.to_string()),
        steps: Vec::new(),
    }]
}

/// Runs the build with the second handler once.
async fn deploy_larger_build(world: &World, adapt: impl Fn(Consumer) -> Consumer) {
    let new = world
        .start_consumer(adapt(world.cell.larger_consumer()))
        .await;
    new.stop().await.unwrap();
}

async fn until_letters(world: &World, count: i64) {
    world
        .until("the dead letters", async || {
            world.count("outbox_dead_letter").await == count
        })
        .await;
}

/// Returns the dead letters that `events` of one key become without their handler.
fn letters_of(cell: Cell, events: i64) -> i64 {
    match cell.mode {
        // The first letter blocks the key.
        Mode::Ordered => 1,
        _ => events,
    }
}

async fn a_restart_beside_an_older_build_loses_nothing(cell: Cell) {
    let world = World::open(cell).await;
    set_periods(|periods| periods.missing_handler = Duration::from_hours(1));
    deploy_larger_build(&world, from_now).await;
    world.publish(&redos(1..=20)).await;

    // With a test's clock, no message waits for a process that has ended.
    let old = world.start_on_real_clock(from_now(cell.consumer())).await;
    world.publish(&other_job(100)).await;
    world.await_effects(1).await;
    assert_eq!(world.count("outbox_dead_letter").await, 0);

    let new = world
        .start_on_real_clock(from_now(cell.larger_consumer()))
        .await;
    world.await_effects(21).await;
    old.stop().await.unwrap();
    world.finish(new, (1..=20).chain([100]), &[]).await;
}

async fn a_rollback_of_an_added_handler_loses_nothing(cell: Cell) {
    let world = World::open(cell).await;
    deploy_larger_build(&world, from_now).await;
    let old = world.start_consumer(from_now(cell.consumer())).await;
    world.publish(&redos(1..=5)).await;
    until_letters(&world, letters_of(cell, 5)).await;
    // The consumer is still subscribed.
    world.publish(&redos(6..=10)).await;
    world.publish(&other_job(100)).await;
    until_letters(&world, letters_of(cell, 10)).await;
    world.until_effects(1).await;

    let problems = world.admin().overview().await.problems;
    let unhandled = problems.iter().find(|it| it.subject() == Some(SUBJECT));
    let mut removal = SubjectRemoval::new("worker", SUBJECT);
    removal.discard = true;
    assert_eq!(
        unhandled.map(|it| Advice::of(it).step),
        Some(Step::Apply(Action::RemoveSubject(removal))),
        "{problems:?}"
    );
    if let Some(nats) = &world.nats {
        let copies = nats.jetstream.get_stream("OUTBOX_DLQ_shop").await;
        assert!(copies.is_err() || count_messages(&nats.jetstream, "OUTBOX_DLQ_shop").await == 0);
    }

    // The old build still runs, and leaves the replays to the new one.
    let new = world.start_consumer(from_now(cell.larger_consumer())).await;
    world.until_effects(11).await;
    old.stop().await.unwrap();
    world.finish(new, (1..=10).chain([100]), &[]).await;
    let effects = world.effects().await;
    assert!(
        cell.mode != Mode::Ordered || effects[1..].is_sorted(),
        "{effects:?}"
    );
}

async fn a_removed_subject_gets_no_further_messages(cell: Cell) {
    let world = World::open(cell).await;
    let mut removal = SubjectRemoval::new("worker", SUBJECT);
    removal.discard = true;
    let remove = async || {
        world
            .admin()
            .act(Action::RemoveSubject(removal.clone()))
            .await
    };
    let new = world.start_consumer(from_now(cell.larger_consumer())).await;
    let refused = remove().await;
    assert_matches!(&refused, Err(AdminError::Refused(why)) if why.contains("still handles"));
    new.stop().await.unwrap();

    let old = world.start_consumer(from_now(cell.consumer())).await;
    world.publish(&redos(1..=3)).await;
    until_letters(&world, letters_of(cell, 3)).await;
    if cell.mode == Mode::Ordered {
        let is_queued = async || world.count("outbox_queue_claim").await == 3;
        world.until("the blocked messages", is_queued).await;
    }
    remove().await.unwrap();
    assert_eq!(world.consumers().await[0].subjects, ["shop.jobs.added"]);
    assert_matches!(remove().await, Err(AdminError::UnknownName { .. }));

    // RabbitMQ refuses a message that no queue wants.
    if cell.broker.keeps_all_messages() {
        world.publish(&redos([4])).await;
    }
    world.publish(&other_job(100)).await;
    world.until_effects(1).await;
    world.finish(old, [100], &[]).await;
}

async fn a_key_stays_in_order_across_a_rollback(database: Database, broker: Broker) {
    let world = World::open(Cell {
        library: Library::SeaOrm,
        broker,
        mode: Mode::Ordered,
        database,
    })
    .await;
    deploy_larger_build(&world, |consumer| consumer).await;
    for number in [1, 4, 7] {
        world.publish(&of_one_key([number])).await;
        world.publish(&redos([number + 1, number + 2])).await;
    }
    let old = world.start_consumer(Mode::Ordered.consumer()).await;
    assert_eq!(world.until_dead().await.reason, "handler-removed");
    world.publish(&other_job(100)).await;
    world.until_effects(2).await;
    old.stop().await.unwrap();

    let new = world.start_consumer(Mode::Ordered.larger_consumer()).await;
    world.finish(new, (1..=9).chain([100]), &[]).await;
    assert_eq!(world.effects().await, [1, 100, 2, 3, 4, 5, 6, 7, 8, 9]);
}

mod a_key_stays_in_order_across_a_rollback {
    use super::*;

    async fn database(database: Database) {
        a_key_stays_in_order_across_a_rollback(database, Broker::Database).await;
    }
    outbox_tests::test_on!(database: postgres, mariadb, mysql, sqlite);

    async fn jetstream(database: Database) {
        a_key_stays_in_order_across_a_rollback(database, Broker::JetStream).await;
    }
    outbox_tests::test_on!(jetstream: postgres, sqlite);
}

#[tokio::test]
async fn the_start_and_check_name_the_command_that_removes_a_subject() {
    let world = World::open(Cell::of(Mode::Ordered, Database::Sqlite)).await;
    deploy_larger_build(&world, |consumer| consumer).await;
    let (log, _guard) = Log::of_this_thread(LevelFilter::WARN);
    let old = world.start_consumer(Mode::Ordered.consumer()).await;
    eventually("the log", DEADLINE, async || {
        log.lines()
            .iter()
            .any(|it| it.contains("outbox remove-subject worker 'shop.jobs.reopened' --discard"))
    })
    .await;
    let cli = Cli::new(&world.db.url);
    let command = "remove-subject worker shop.jobs.reopened";
    cli.says("check", 3, &format!("{command} --discard")).await;

    world.publish(&redos([1, 3, 4])).await;
    world.publish(&of_one_key([2])).await;
    world.until_dead().await;
    let problems = world.admin().overview().await.problems;
    assert_eq!(problems[0].subject(), Some(SUBJECT), "the cause is first");
    assert!(
        cli.run(command)
            .await
            .text()
            .contains("1 dead letter, which can block keys")
    );
    cli.says(
        &format!("{command} --discard --yes"),
        0,
        "3 dead letters discarded",
    )
    .await;
    // The command has released the key by the real clock.
    world.advance(Duration::from_hours(1)).await;
    world.until_effects(1).await;
    world.finish(old, [2], &[]).await;
}

#[tokio::test]
async fn the_letters_of_a_missing_handler_are_logged_once_and_old_ones_need_an_operator() {
    let world = World::open(Cell::of(Mode::Plain, Database::Sqlite)).await;
    deploy_larger_build(&world, from_now).await;
    let (log, _guard) = Log::of_this_thread(LevelFilter::ERROR);
    let old = world.start_consumer(from_now(Mode::Plain.consumer())).await;
    world.publish(&redos([1, 2])).await;
    until_letters(&world, 2).await;
    world.advance(Duration::from_hours(24 * 60)).await;
    world.publish(&redos([3])).await;
    until_letters(&world, 3).await;
    old.stop().await.unwrap();
    assert_eq!(
        log.lines()
            .iter()
            .filter(|it| it.contains("dead-lettered"))
            .count(),
        1
    );

    let new = world
        .start_consumer(from_now(Mode::Plain.larger_consumer()))
        .await;
    world.until_effects(1).await;
    new.stop().await.unwrap();
    world.assert_result([3], &["handler-removed"; 2]).await;
}

/// The heartbeat of the process with the handler is old, as after an outage of the database.
#[tokio::test(flavor = "multi_thread")]
async fn the_minute_of_a_missing_handler_does_not_run_during_an_outage() {
    let world = World::open(Cell::of(Mode::Plain, Database::Postgres)).await;
    set_periods(|periods| periods.missing_handler = Duration::from_mins(5));
    deploy_larger_build(&world, from_now).await;
    world.run("UPDATE outbox_process SET heartbeat_at = now() - INTERVAL '10 minutes', stopped_at = NULL").await;

    let old = world
        .start_on_real_clock(from_now(Mode::Plain.consumer()))
        .await;
    world.publish(&redos([1])).await;
    eventually("a third delivery", DEADLINE, async || {
        world.count("outbox_queue_claim WHERE deliveries > 2").await == 1
    })
    .await;
    assert_eq!(world.count("outbox_dead_letter").await, 0);
    old.stop().await.unwrap();
}

/// `.ci/full` sets the number of events to 100,000.
async fn other_subjects_go_on_during_a_large_rollback(cell: Cell) {
    const LONG: Duration = Duration::from_mins(30);
    const KEYS: i64 = 100;

    let count = std::env::var("OUTBOX_TEST_ROLLBACK_EVENTS").map_or(300, |it| it.parse().unwrap());
    let world = World::open(cell).await;
    deploy_larger_build(&world, from_now).await;
    let old = world.start_on_real_clock(from_now(cell.consumer())).await;
    let began = Instant::now();
    for (job, first) in jobs(10, |_| Vec::new())
        .into_iter()
        .zip((1000..).step_by(count / 10))
    {
        let mut events = redos(first..first + count as i64 / 10);
        events
            .iter_mut()
            .for_each(|event| event.key = Some((1000 + event.number % KEYS).to_string()));
        world.publish(&events).await;
        let published = Instant::now();
        world.publish(std::slice::from_ref(&job)).await;
        world.await_effects(job.number).await;
        println!("job {} has waited {:?}", job.number, published.elapsed());
    }
    let count = count as i64;
    let letters = KEYS * letters_of(cell, count / KEYS);
    eventually("the dead letters", LONG, async || {
        world.count("outbox_dead_letter").await == letters
    })
    .await;
    println!("{letters} dead letters after {:?}", began.elapsed());
    old.stop().await.unwrap();

    let returned = Instant::now();
    let new = world
        .start_on_real_clock(from_now(cell.larger_consumer()))
        .await;
    eventually("the replays", LONG, async || {
        world.count("outbox_dead_letter").await == 0
    })
    .await;
    println!(
        "no letter is left {:?} after the deploy",
        returned.elapsed()
    );
    eventually("the effects", LONG, async || {
        world.count("outbox_inbox").await == count + 10
    })
    .await;
    println!("all are handled {:?} after the deploy", returned.elapsed());
    new.stop().await.unwrap();
    world
        .assert_result((1..=10).chain(1000..1000 + count), &[])
        .await;
    if cell.mode == Mode::Ordered {
        let effects = world.effects().await;
        for key in 0..KEYS {
            let of_key = effects.iter().filter(|number| *number % KEYS == key);
            assert!(of_key.is_sorted(), "key {key}");
        }
    }
}

mod other_subjects_go_on_during_a_large_rollback {
    use super::*;

    async fn run(broker: Broker, mode: Mode) {
        let cell = Cell {
            library: Library::SeaOrm,
            broker,
            mode,
            database: Database::Postgres,
        };
        other_subjects_go_on_during_a_large_rollback(cell).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn database() {
        run(Broker::Database, Mode::Plain).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn jetstream() {
        run(Broker::JetStream, Mode::Plain).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn ordered() {
        run(Broker::Database, Mode::Ordered).await;
    }
}
