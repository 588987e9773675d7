//! A handler moves to another consumer, and keeps its inbox.

use std::ops::RangeInclusive;

use outbox::{Consumer, Running, Runtime, StartAt, handlers};
use outbox_tests::{Database, chain, eventually};

use crate::{
    admin::command_line::Cli,
    consume::{
        cell::{Broker, Cell, Mode, matrix, on_servers},
        job_service::{Job, Step, of_one_key, redo, redos, send},
        world::World,
    },
    support::shop::DEADLINE,
};

matrix!(direct: a_handler_moves_back_and_forth_in_rolling_deploys);
matrix!(direct: the_new_consumer_gets_what_the_old_one_has_not_handled);
matrix!(direct: a_renamed_consumer_continues_and_the_old_one_is_removed);
matrix!(direct: a_cancelled_message_stays_cancelled_after_a_move);
on_servers!(a_key_stays_blocked_through_moves_that_are_undone: jetstream = JetStream Ordered, database = Database Ordered);
on_servers!(a_letter_that_is_discarded_after_a_move_has_no_effect: jetstream = JetStream Ordered, database = Database Ordered);
matrix!(sources: a_move_is_refused_until_the_old_consumer_has_finished);

const KEYS: i64 = 3;

/// The consumers of one release.
#[derive(Debug, Clone, Copy)]
enum Build {
    /// `worker` has the handlers of `Job` and `Redo`.
    Old,
    /// The handler of `Job` has moved to `second`.
    Split,
    /// The same, after the declaration was deleted.
    SplitWithoutDeclaration,
    /// `worker` is now called `second`.
    Renamed,
}

impl Build {
    fn consumers(self, cell: Cell) -> Vec<Consumer> {
        let rest = match cell.mode {
            Mode::Ordered => handlers![redo].ordered(),
            _ => handlers![redo],
        };
        let second = cell.consumer().named("second");
        match self {
            Self::Old => vec![cell.larger_consumer()],
            Self::Split => vec![rest, second.moved_from("worker")],
            Self::SplitWithoutDeclaration => vec![rest, second],
            Self::Renamed => vec![cell.larger_consumer().named("second").moved_from("worker")],
        }
    }
}

fn runtime(world: &World, consumers: Vec<Consumer>) -> Runtime {
    let runtime = world.real_clock_bus().runtime();
    consumers.into_iter().fold(runtime, Runtime::consumer)
}

async fn deploy(world: &World, build: Build) -> Running {
    let runtime = runtime(world, build.consumers(world.cell));
    world.start_runtime(runtime).await
}

async fn refusal(world: &World, consumers: Vec<Consumer>) -> String {
    let runtime = runtime(world, consumers).state(world.probe.clone());
    let started = Box::pin(runtime.without_relay().broker(world.broker()).start());
    chain(&started.await.expect_err("the start is refused"))
}

/// The separate program `outbox`.
pub(super) fn cli(world: &World) -> Cli {
    let cli = Cli::new(&world.db.url);
    match &world.nats {
        Some(nats) => cli.with("NATS_URL", nats.server.nats().url()),
        None => cli,
    }
}

fn keyed(numbers: RangeInclusive<i64>) -> Vec<Job> {
    let job = |number| Job {
        number,
        key: Some((number % KEYS).to_string()),
        steps: Vec::new(),
    };
    numbers.map(job).collect()
}

/// Waits until no consumer has a message, and `check` passes.
async fn finish(world: &World, running: Running, jobs: impl IntoIterator<Item = i64>) {
    eventually("all messages are settled", DEADLINE, async || {
        world.is_settled().await
    })
    .await;
    eventually("`check` passes", DEADLINE, async || {
        let checked = cli(world).run("check").await;
        (checked.code == 0).then_some(()).ok_or(checked.text())
    })
    .await;
    running.stop().await.unwrap();
    world.assert_result(jobs, &[]).await;
}

async fn assert_order_of_keys(world: &World) {
    let effects = world.effects().await;
    for key in 0..KEYS {
        let own = effects.iter().filter(|number| *number % KEYS == key);
        assert!(
            world.cell.mode != Mode::Ordered || own.is_sorted(),
            "{effects:?}"
        );
    }
}

async fn a_handler_moves_back_and_forth_in_rolling_deploys(cell: Cell) {
    let world = World::open(cell).await;
    let mut running = deploy(&world, Build::Old).await;
    let mut last = 0;
    for build in [
        Build::Split,
        Build::Old,
        Build::Split,
        Build::Old,
        Build::Split,
    ] {
        let jobs = keyed(last + 1..=last + 18);
        last += 18;
        let ((), next) = tokio::join!(world.publish(&jobs[..6]), deploy(&world, build));
        world.publish(&jobs[6..12]).await;
        std::mem::replace(&mut running, next).stop().await.unwrap();
        world.publish(&jobs[12..]).await;
        world.await_effects(last).await;
    }

    let command = "remove-subject worker shop.jobs.added --yes";
    cli(&world).says(command, 0, "shop.jobs.added").await;
    let next = deploy(&world, Build::SplitWithoutDeclaration).await;
    running.stop().await.unwrap();
    // The first jobs are copies, which the inbox of `worker` remembers.
    world.publish(&keyed(last - 2..=last + 3)).await;
    world.await_effects(last + 3).await;
    finish(&world, next, 1..=last + 3).await;
    assert_order_of_keys(&world).await;
}

/// Job 2 is dead, and has the key of the jobs 1 to 4. Job 5 is retried, and job 6 is unread.
async fn the_new_consumer_gets_what_the_old_one_has_not_handled(cell: Cell) {
    let world = World::open(cell).await;
    let old = deploy(&world, Build::Old).await;
    let mut jobs = of_one_key(1..=6);
    jobs[1].steps = vec![Step::Reject];
    jobs[4].steps = vec![Step::Fail];
    for job in &mut jobs[4..] {
        job.key = Some(job.number.to_string());
    }
    world.publish(&jobs[..2]).await;
    eventually("a dead letter", DEADLINE, async || {
        !world.dead_letters().await.is_empty()
    })
    .await;
    world.publish(&jobs[4..5]).await;
    eventually("a failed attempt", DEADLINE, async || {
        !world.probe.attempts(5).is_empty()
    })
    .await;
    old.stop().await.unwrap();
    world.publish(&jobs[2..4]).await;
    world.publish(&jobs[5..]).await;

    world.probe.repair();
    let new = deploy(&world, Build::Split).await;
    let expected: &[i64] = match cell.mode {
        Mode::Ordered => &[1, 5, 6],
        _ => &[1, 3, 4, 5, 6],
    };
    world.await_effects(expected.len() as i64).await;
    let mut effects = world.effects().await;
    effects.sort_unstable();
    assert_eq!(effects, expected, "a dead letter waits for an operator");

    cli(&world)
        .says(
            "remove-subject worker shop.jobs.added --yes",
            0,
            "shop.jobs.added",
        )
        .await;
    let letters = world.dead_letters().await;
    assert_eq!(
        Vec::from_iter(letters.iter().map(|it| it.consumer.as_deref())),
        [Some("second")]
    );
    cli(&world)
        .says(
            &format!("dead replay {} --yes", letters[0].id),
            0,
            "replayed",
        )
        .await;
    world.await_effects(6).await;
    finish(&world, new, 1..=6).await;
    if cell.mode == Mode::Ordered {
        assert_eq!(world.effects().await[3..], [2, 3, 4]);
    }
}

async fn a_renamed_consumer_continues_and_the_old_one_is_removed(cell: Cell) {
    let world = World::open(cell).await;
    let old = deploy(&world, Build::Old).await;
    world.publish(&keyed(1..=6)).await;
    world.await_effects(6).await;
    let undeclared = refusal(&world, vec![cell.larger_consumer().named("second")]).await;
    assert!(
        undeclared.contains(r#".moved_from("worker")"#),
        "{undeclared}"
    );

    let renamed = deploy(&world, Build::Renamed).await;
    world.publish(&keyed(7..=12)).await;
    old.stop().await.unwrap();
    world.publish(&keyed(13..=15)).await;
    world.await_effects(15).await;
    // A rollback after the new consumer has worked alone.
    renamed.stop().await.unwrap();
    let old = deploy(&world, Build::Old).await;
    world.publish(&keyed(16..=18)).await;
    world.await_effects(18).await;
    old.stop().await.unwrap();

    let renamed = deploy(&world, Build::Renamed).await;
    cli(&world)
        .says("remove-consumer worker --yes", 0, "worker")
        .await;
    world.publish(&keyed(16..=21)).await;
    world.await_effects(21).await;
    finish(&world, renamed, 1..=21).await;
    assert_order_of_keys(&world).await;
}

/// The first job is cancelled before the move, and the second between a deploy and its rollback.
async fn a_cancelled_message_stays_cancelled_after_a_move(cell: Cell) {
    let world = World::open(cell).await;
    let jobs = of_one_key(1..=5);
    let cancel = async |job: &Job, consumer: &str| {
        let id = crate::consume::publish::id(job);
        let command = format!("cancel {consumer}:{id} --yes");
        assert_eq!(cli(&world).run(&command).await.code, 0);
    };
    deploy(&world, Build::Old).await.stop().await.unwrap();
    world.publish(&jobs[..2]).await;
    cancel(&jobs[0], "worker").await;
    let new = deploy(&world, Build::Split).await;
    world.await_effects(1).await;
    new.stop().await.unwrap();

    world.publish(&jobs[2..4]).await;
    cancel(&jobs[2], "second").await;
    let old = deploy(&world, Build::Old).await;
    world.await_effects(2).await;
    old.stop().await.unwrap();
    let new = deploy(&world, Build::Split).await;
    world.publish(&jobs[4..]).await;
    world.await_effects(3).await;
    cli(&world)
        .says(
            "remove-subject worker shop.jobs.added --yes",
            0,
            "shop.jobs.added",
        )
        .await;
    finish(&world, new, [2, 4, 5]).await;
}

/// Stops the old build when job 2 is dead, and the jobs 3 and 4 wait behind it.
async fn with_blocked_key(cell: Cell) -> World {
    let world = World::open(cell).await;
    let old = deploy(&world, Build::Old).await;
    let mut jobs = of_one_key(1..=4);
    jobs[1].steps = vec![Step::Reject];
    world.publish(&jobs).await;
    letter_of(&world, "worker").await;
    until_blocked(&world, "worker", 2).await;
    old.stop().await.unwrap();
    world.probe.repair();
    world
}

async fn letter_of(world: &World, consumer: &str) -> String {
    eventually("a dead letter", DEADLINE, async || {
        let mut letters = world.dead_letters().await.into_iter();
        let own = letters.find(|letter| letter.consumer.as_deref() == Some(consumer));
        own.map(|letter| letter.id.to_string()).ok_or("none")
    })
    .await
}

async fn until_blocked(world: &World, consumer: &str, count: i64) {
    let blocked =
        format!("outbox_queue_claim WHERE queue = 'shop.{consumer}' AND state = 'blocked'");
    eventually("blocked messages", DEADLINE, async || {
        let found = (world.count(&blocked).await, world.effects().await);
        (found.0 >= count).then_some(()).ok_or(format!("{found:?}"))
    })
    .await;
}

/// A rollback is followed by the removal of the new consumer. The handler then moves again, and at once moves back.
async fn a_key_stays_blocked_through_moves_that_are_undone(cell: Cell) {
    let world = with_blocked_key(cell).await;
    let new = deploy(&world, Build::Split).await;
    // The old consumer's copies no longer wait for the letter.
    let waiting = "outbox_queue_claim WHERE queue = 'shop.worker' AND state = 'blocked'";
    eventually("the copies wait aside", DEADLINE, async || {
        world.count(waiting).await == 0
    })
    .await;
    new.stop().await.unwrap();
    cli(&world)
        .says("remove-consumer second --yes", 0, "second")
        .await;
    let old = deploy(&world, Build::Old).await;
    world.publish(&of_one_key([5])).await;
    until_blocked(&world, "worker", 3).await;
    old.stop().await.unwrap();

    let new = deploy(&world, Build::Split).await;
    letter_of(&world, "second").await;
    new.stop().await.unwrap();
    cli(&world)
        .says(
            "remove-subject worker shop.jobs.added --yes",
            0,
            "shop.jobs.added",
        )
        .await;
    let back = runtime(&world, vec![cell.larger_consumer().moved_from("second")]);
    let back = world.start_runtime(back).await;
    cli(&world)
        .says("remove-consumer second --yes", 0, "second")
        .await;
    until_blocked(&world, "worker", 3).await;
    assert_eq!(world.effects().await, [1]);
    let letter = letter_of(&world, "worker").await;
    cli(&world)
        .says(&format!("dead replay {letter} --yes"), 0, "replayed")
        .await;
    world.await_effects(5).await;
    finish(&world, back, 1..=5).await;
    assert!(world.effects().await.is_sorted());
}

async fn a_letter_that_is_discarded_after_a_move_has_no_effect(cell: Cell) {
    let world = with_blocked_key(cell).await;
    let new = deploy(&world, Build::Renamed).await;
    let letter = letter_of(&world, "second").await;
    cli(&world)
        .says(&format!("dead discard {letter} --yes"), 0, "discarded")
        .await;
    world.await_effects(3).await;
    new.stop().await.unwrap();
    let old = deploy(&world, Build::Old).await;
    world.publish(&of_one_key([5])).await;
    world.await_effects(4).await;
    cli(&world).says("check", 0, "run in `worker`").await;
    cli(&world)
        .says("remove-consumer second --yes", 0, "second")
        .await;
    finish(&world, old, [1, 3, 4, 5]).await;
}

#[cfg(any(feature = "kafka", feature = "rabbitmq"))]
async fn a_move_is_refused_until_the_old_consumer_has_finished(cell: Cell) {
    let world = World::open(cell).await;
    let old = deploy(&world, Build::Old).await;
    world.publish(&keyed(1..=3)).await;
    world.await_effects(3).await;
    let beside = refusal(&world, Build::Split.consumers(cell)).await;
    assert!(
        beside.contains("`worker`") && beside.contains("top"),
        "{beside}"
    );
    old.stop().await.unwrap();
    world.publish(&keyed(4..=6)).await;
    let unread = refusal(&world, Build::Split.consumers(cell)).await;
    assert!(unread.contains("`worker`"), "{unread}");

    let old = deploy(&world, Build::Old).await;
    world.await_effects(6).await;
    eventually("all messages are settled", DEADLINE, async || {
        world.is_settled().await
    })
    .await;
    old.stop().await.unwrap();
    let new = deploy(&world, Build::Split).await;
    world.publish(&keyed(5..=9)).await;
    world.await_effects(9).await;
    new.stop().await.unwrap();
    world.assert_result(1..=9, &[]).await;
}

/// `mailer` exists, and has read further than `worker`.
async fn a_handler_moves_into_a_consumer_that_exists(database: Database, broker: Broker) {
    let world = World::open(Cell {
        broker,
        ..Cell::of(Mode::Plain, database)
    })
    .await;
    let start = async |consumers| world.start_runtime(runtime(&world, consumers)).await;
    let mailer = || handlers![send].start_at(StartAt::Now);
    let old = start(vec![world.cell.larger_consumer(), mailer()]).await;
    world.publish(&redos(1..=3)).await;
    world.await_effects(3).await;
    old.stop().await.unwrap();
    world.publish(&redos(4..=6)).await;
    let only_mailer = start(vec![mailer()]).await;
    world
        .publish(&[crate::consume::job_service::Mail(std::time::Duration::ZERO)])
        .await;
    eventually("the mail", DEADLINE, async || {
        world.count("mails").await == 1
    })
    .await;
    only_mailer.stop().await.unwrap();

    let merged = handlers![send, moved::redo].start_at(StartAt::Now);
    let new = start(vec![world.cell.consumer(), merged]).await;
    world.publish(&redos(7..=9)).await;
    world.await_effects(9).await;
    cli(&world)
        .says(
            "remove-subject worker shop.jobs.reopened --yes",
            0,
            "shop.jobs.reopened",
        )
        .await;
    finish(&world, new, 1..=9).await;
    assert_eq!(world.count("mails").await, 1);
}

mod moved {
    use std::sync::Arc;

    use outbox::{Context, HandlerError, State, handler};
    use sea_orm::DatabaseTransaction;

    use crate::consume::job_service::{self, Probe, Redo};

    #[handler(consumer = "mailer", moved_from = "worker")]
    pub(super) async fn redo(
        event: Redo,
        tx: &DatabaseTransaction,
        probe: State<Arc<Probe>>,
        cx: Context,
    ) -> Result<(), HandlerError> {
        job_service::redo(event, tx, probe, cx).await
    }
}

mod a_handler_moves_into_a_consumer_that_exists {
    use super::*;

    async fn database(database: Database) {
        Box::pin(a_handler_moves_into_a_consumer_that_exists(
            database,
            Broker::Database,
        ))
        .await;
    }
    outbox_tests::test_on!(database: postgres, mariadb, mysql, sqlite);

    async fn jetstream(database: Database) {
        Box::pin(a_handler_moves_into_a_consumer_that_exists(
            database,
            Broker::JetStream,
        ))
        .await;
    }
    outbox_tests::test_on!(jetstream: postgres, sqlite);
}
