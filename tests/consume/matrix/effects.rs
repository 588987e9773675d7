//! A message has one effect, or one dead letter.

use std::time::Duration;

use outbox_tests::Database;

use crate::consume::{
    cell::{Cell, matrix},
    job_service::{Step, jobs, sql, third_has},
    world::World,
};

matrix!(
    a_failed_attempt_leaves_nothing_behind,
    copies_have_one_effect,
    a_late_replay_has_no_second_effect,
    an_ended_transaction_is_a_dead_letter,
    a_rollback_and_a_time_out_repeat_nothing,
    a_burst_of_versions_is_applied_in_order,
);

async fn a_failed_attempt_leaves_nothing_behind(cell: Cell) {
    let world = World::open(cell).await;
    let jobs = jobs(10, |number| match (number, cell.database) {
        (3, _) | (7, Database::Sqlite) => vec![Step::Fail],
        (5, _) => vec![Step::Panic],
        // The database has given the transaction up, and the handler does not notice.
        (7, Database::Postgres) => vec![sql("SELECT 1 / 0")],
        (7, _) => vec![sql("ROLLBACK")],
        _ => vec![],
    });
    world.publish(&jobs).await;
    let running = world.start().await;
    world.until_effects(7).await;
    world.until_stuck(&running, "failed").await;
    world.assert_result([1, 2, 4, 6, 8, 9, 10], &[]).await;
    assert_eq!(world.count("outbox_inbox").await, 7);
    assert_eq!(world.probe.attempts(4).last(), Some(&1), "a neighbour");
    world.probe.repair();
    world.finish(running, 1..=10, &[]).await;
    assert_eq!(world.count("outbox_attempt").await, 0);
}

async fn copies_have_one_effect(cell: Cell) {
    let world = World::open(cell).await;
    let jobs = jobs(4, |_| vec![Step::Sleep(Duration::from_millis(20))]);
    world.publish(&[&jobs[..2], &jobs, &jobs].concat()).await;
    let (first, second) = tokio::join!(world.start(), world.start());
    world.settle(&first).await;
    world.publish(&jobs).await;
    world.finish(second, 1..=4, &[]).await;
    first.stop().await.unwrap();
}

/// One copy dies, and release 0.2, which does not look for letters, handles another one. The dead letter is replayed after the
/// inbox's retention.
async fn a_late_replay_has_no_second_effect(cell: Cell) {
    let world = World::open(cell).await;
    let jobs = third_has(3, &Step::Reject);
    world.publish(&jobs).await;
    let running = world.start().await;
    let letter = world.until_dead().await;
    world.release_keys().await;
    world.settle(&running).await;
    world.probe.repair();
    world
        .run("UPDATE outbox_dead_letter SET consumer = 'shop.hidden'")
        .await;
    world.publish(&jobs).await;
    world.until_effects(3).await;
    world
        .run("UPDATE outbox_dead_letter SET consumer = 'shop.worker'")
        .await;
    world.finish(running, 1..=3, &["rejected"]).await;
    world.advance(Duration::from_hours(8 * 24)).await;
    let running = world.start().await;
    world
        .until("a pruned inbox", async || {
            world.count("outbox_inbox").await < 3
        })
        .await;
    world.replay(&letter).await;
    world.finish(running, 1..=3, &[]).await;
    // Without the dead letter, nothing keeps the row.
    let running = world.start().await;
    world
        .until("an empty inbox", async || {
            world.count("outbox_inbox").await == 0
        })
        .await;
    running.stop().await.unwrap();
}

/// At first, the dead letters cannot even be stored.
async fn an_ended_transaction_is_a_dead_letter(cell: Cell) {
    let world = World::open(cell).await;
    let running = world.start().await;
    world.refuse_dead_letters(true).await;
    let jobs = jobs(9, |number| match number {
        2 => vec![sql("COMMIT")],
        4 => vec![sql("COMMIT"), Step::Fail],
        6 => vec![sql("COMMIT"), Step::Panic],
        8 if cell.database.speaks_mysql() => vec![sql("TRUNCATE mails"), Step::Reject],
        8 => vec![
            sql("ROLLBACK"),
            sql("INSERT INTO effects (number) VALUES (8)"),
        ],
        _ => vec![],
    });
    world.publish(&jobs).await;
    world.until_stuck(&running, "dead letter").await;
    world.refuse_dead_letters(false).await;
    world.release_keys().await;
    // A consumer whose last deliveries have all failed is not healthy.
    world.publish(&self::jobs(11, |_| vec![])[10..]).await;
    world.settle(&running).await;
    running.stop().await.unwrap();
    world.assert_ended_transactions(&jobs).await;
}

/// The statement after the ROLLBACK commits alone, except on MySQL. A retry must not repeat it.
async fn a_rollback_and_a_time_out_repeat_nothing(cell: Cell) {
    let world = World::open(cell).await;
    let write = "INSERT INTO mails (number) VALUES (1)";
    world
        .publish(&jobs(1, |_| vec![sql("ROLLBACK"), sql(write), Step::Hang]))
        .await;
    let consumer = cell
        .consumer()
        .options(|options| options.timeout(Duration::from_secs(2)).max_attempts(2));
    let running = world.start_consumer(consumer).await;
    let letter = world.until_dead().await;
    running.stop().await.unwrap();
    let writes = world.count("mails").await;
    assert!(
        writes == 0 || writes == 1 && letter.reason == "transaction-ended",
        "{writes} writes, {letter:?}"
    );
}

async fn a_burst_of_versions_is_applied_in_order(cell: Cell) {
    let world = World::open(cell).await;
    let mut jobs = jobs(42, |_| vec![Step::NextVersion]);
    jobs[..40]
        .iter_mut()
        .for_each(|job| job.key = Some("entity".to_owned()));
    let late = jobs.remove(40);
    world.publish(&jobs).await;
    let running = world.start().await;
    world.until_effects(40).await;
    world.until_stuck(&running, "version 41 is late").await;
    world.publish(&[late]).await;
    world.finish(running, 1..=42, &[]).await;
    assert!(world.effects().await.is_sorted());
    assert!((1..=42).all(|number| world.probe.attempts(number).last() == Some(&1)));
}
