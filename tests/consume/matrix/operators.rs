//! Operators see messages before they die, and change exactly those that a plan has shown.

use std::{
    sync::atomic::Ordering::SeqCst,
    time::{Duration, SystemTime},
};

use outbox::admin::{
    Action, Admin, LastHandled, MessageFilter, MessageRef, MessageState, RESTORABLE_FOR, Selection,
};
use outbox_core::store::RuntimeStore;
use outbox_tests::{Operate, eventually};

use crate::{
    consume::{
        cell::{Cell, Mode, matrix},
        job_service::{RETRY_AFTER, Step, jobs, of_one_key},
        world::World,
    },
    support::shop::DEADLINE,
};

matrix!(
    the_replays_of_a_key_keep_their_order,
    a_retrying_message_is_retried_or_dead_lettered_now,
    a_discard_has_only_the_planned_messages_and_can_be_undone,
    the_delivery_of_a_failing_message_is_shown
);

/// The inbox has no row for the message, so only the report of the process can show the delivery.
async fn the_delivery_of_a_failing_message_is_shown(cell: Cell) {
    let world = World::open(cell).await;
    let admin = world.admin();
    let last = async || admin.last_message("worker").await.unwrap();
    let running = world.start().await;
    assert_eq!(last().await.received, None);

    let published_at = SystemTime::now();
    world.publish(&jobs(1, |_| vec![Step::RetryAfter])).await;
    let is_reported = async || last().await.received >= Some(published_at);
    eventually("the delivery is reported", DEADLINE, is_reported).await;
    assert_eq!(last().await.handled, LastHandled::NoRecord);
    running.stop().await.unwrap();
}

async fn a_retrying_message_is_retried_or_dead_lettered_now(cell: Cell) {
    let world = World::open(cell).await;
    Box::pin(end_delays(&world, &world.admin())).await;
}

/// The clock stands still, so no retry becomes due.
async fn end_delays(world: &World, admin: &Admin) {
    world.publish(&jobs(3, |_| vec![Step::RetryAfter])).await;
    let running = world.start().await;
    let all = MessageFilter::default();
    let retrying = async || admin.messages(MessageState::Retrying, &all).await.unwrap();
    let mut waiting = eventually("three retries", DEADLINE, async || {
        Some(retrying().await).filter(|it| it.len() == 3)
    })
    .await;
    waiting.sort_by_key(|message| message.key.clone());
    for message in &waiting {
        let due_in = message
            .next_attempt_at
            .unwrap()
            .duration_since(SystemTime::now())
            .unwrap();
        assert!(
            due_in > RETRY_AFTER - Duration::from_secs(60),
            "{message:?}"
        );
        assert_eq!(
            message.error.as_deref(),
            Some("the handler failed: the carrier is busy")
        );
        // A batch of several messages waits without an attempt, because the cause is unknown.
        let least = u32::from(world.cell.mode != Mode::Batch);
        assert!((least..=1).contains(&message.attempts), "{message:?}");
        assert!(message.max_attempts > Some(1), "{message:?}");
    }
    let problems = admin.overview().await.problems;
    assert!(
        problems
            .iter()
            .any(|it| it.code() == "retrying" && it.count() == Some(3)),
        "{problems:?}"
    );

    world.probe.repair();
    assert!(
        admin
            .act(Action::DeadLetterNow(waiting[0].id.clone().into()))
            .await
            .unwrap()
    );
    assert!(
        admin
            .act(Action::RetryNow(
                MessageRef::from(waiting[1].message_id).into()
            ))
            .await
            .unwrap()
    );
    eventually("one of each", DEADLINE, async || {
        world.effects().await == [2]
            && world.dead_letters().await.len() == 1
            && retrying().await.len() == 1
    })
    .await;
    assert_eq!(retrying().await[0].id, waiting[2].id);
    assert!(
        admin
            .act(Action::RetryNow(all.clone().into()))
            .await
            .unwrap()
    );
    eventually("the last one", DEADLINE, async || {
        world.effects().await == [2, 3]
    })
    .await;
    world.finish(running, [2, 3], &["operator"]).await;
}

async fn a_discard_has_only_the_planned_messages_and_can_be_undone(cell: Cell) {
    let world = World::open(cell).await;
    Box::pin(discard_and_restore(&world, &world.admin())).await;
}

async fn discard_and_restore(world: &World, admin: &Admin) {
    let (jobs, all) = (jobs(4, |_| vec![Step::Reject]), MessageFilter::default());
    let until_dead = async |count| {
        let are_dead =
            async || world.dead_letters().await.len() == count && world.is_settled().await;
        world.until("the dead letters", are_dead).await;
    };
    let running = world.start_skipping(world.cell.consumer()).await;
    world.publish(&jobs[..3]).await;
    until_dead(3).await;
    let plan = admin
        .plan(Action::Discard(all.clone().into()))
        .await
        .unwrap();
    assert_eq!(plan.question(), "Discard 3 dead letters");
    world.publish(&jobs[3..]).await;
    until_dead(4).await;
    assert_eq!(
        admin.plan(plan.action().clone()).await.unwrap().digest(),
        plan.digest()
    );
    assert_eq!(
        admin.audit_log(None, 10).await.unwrap(),
        [],
        "a plan changes nothing"
    );
    assert_eq!(
        admin
            .apply(&plan, "ann", "test orders")
            .await
            .unwrap()
            .summary,
        "3 dead letters discarded"
    );
    assert_eq!(
        admin.apply(&plan, "bob", "").await.unwrap().summary,
        "no dead letters discarded, 3 not found"
    );
    let log = admin.audit_log(None, 10).await.unwrap();
    assert_eq!(
        (&*log[1].operator, &*log[1].result),
        ("ann", "3 dead letters discarded")
    );
    assert_eq!(world.dead_letters().await[0].key.as_deref(), Some("4"));

    world.probe.repair();
    let mut discarded = admin.discarded(&all).await.unwrap();
    discarded.sort_by_key(|it| it.dead_letter.key.clone());
    let [first, second, third] = [0, 1, 2].map(|at| Selection::from(discarded[at].dead_letter.id));
    assert!(admin.act(Action::Erase(second.clone())).await.unwrap());
    assert!(!admin.act(Action::Restore(second)).await.unwrap());
    assert!(admin.act(Action::Restore(first.clone())).await.unwrap());
    assert!(!admin.act(Action::Restore(first)).await.unwrap());
    let restored = MessageRef::from(discarded[0].dead_letter.message_id.unwrap());
    assert!(admin.replay(restored).await.unwrap());
    world.until_effects(1).await;
    // Copies of the handled, the erased and the discarded message have no effect.
    world.publish(&jobs[..3]).await;
    world.settle(&running).await;

    world
        .advance(RESTORABLE_FOR - Duration::from_secs(60))
        .await;
    world.bus.store().prune_history().await.unwrap();
    assert_eq!(
        admin
            .plan(Action::Restore(third.clone()))
            .await
            .unwrap()
            .messages()
            .len(),
        1
    );
    world.advance(Duration::from_secs(120)).await;
    assert!(!admin.act(Action::Restore(third)).await.unwrap());
    world.bus.store().prune_history().await.unwrap();
    assert_eq!(
        world
            .count("outbox_dead_letter WHERE state <> 'dead'")
            .await,
        0
    );
    world.finish(running, [1], &["rejected"]).await;
}

async fn the_replays_of_a_key_keep_their_order(cell: Cell) {
    let world = World::open(cell).await;
    let mut jobs = of_one_key(1..=6);
    for job in &mut jobs {
        job.steps = vec![Step::Reject];
    }
    let (running, other) = (
        world.start_skipping(world.cell.consumer()).await,
        world.start_skipping(world.cell.consumer()).await,
    );
    world.publish(&jobs).await;
    world
        .until("the dead letters", async || {
            world.dead_letters().await.len() == 6 && world.is_settled().await
        })
        .await;

    // The operator names the latest one first.
    world.probe.repair();
    let ids = world
        .dead_letters()
        .await
        .into_iter()
        .rev()
        .map(|it| it.id.into())
        .collect();
    assert!(world.admin().replay(Selection::Ids(ids)).await.unwrap());
    world.settle(&other).await;
    other.stop().await.unwrap();
    world.finish(running, 1..=6, &[]).await;
    if cell.mode == Mode::Ordered {
        assert_eq!(world.effects().await, [1, 2, 3, 4, 5, 6]);
        assert_eq!(world.probe.most_at_once.load(SeqCst), 1);
    }
}
