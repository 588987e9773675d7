//! A cancelled message has no effect, is no dead letter, and delays no other message.

use std::{sync::atomic::Ordering::SeqCst, time::Duration};

use outbox::{
    Bus,
    admin::{Action, MessageFilter, MessageState, Selection},
    handlers,
};
use outbox_tests::{eventually, set_periods};

use crate::{
    consume::{
        cell::{Cell, Mode, matrix, on_servers},
        job_service::{Mail, Step, jobs, of_one_key, send},
        publish::id,
        world::World,
    },
    support::shop::DEADLINE,
};

matrix!(a_cancelled_message_has_no_effect);

/// The second job waits in the broker when it is cancelled, and the fourth waits for a retry.
async fn a_cancelled_message_has_no_effect(cell: Cell) {
    let world = World::open(cell).await;
    let mut jobs = of_one_key(1..=6);
    jobs[3].steps = vec![Step::RetryAfter];
    world.publish(&jobs).await;
    world.cancel(&jobs[1]).await;
    let requested = world.status(&jobs[1]).await;
    // The consumer has never run, so it has no queue yet.
    assert_eq!(
        (requested.state, requested.is_cancellation_requested),
        (MessageState::Unknown, true)
    );

    // Neither a rolled-back cancellation nor that of another service counts.
    let tx = world.bus.begin().await.unwrap();
    let _ = world.bus.cancel(&tx, id(&jobs[2])).await.unwrap();
    tx.rollback().await.unwrap();
    let other = Bus::new("other", world.db.connection.clone());
    let tx = other.begin().await.unwrap();
    let _ = other.cancel(&tx, id(&jobs[4])).await.unwrap();
    tx.commit().await.unwrap();

    let running = world.start().await;
    world.await_state(&jobs[1], MessageState::Cancelled).await;
    assert_eq!(world.probe.attempts(2), [0; 0]);
    let retrying = world.await_state(&jobs[3], MessageState::Retrying).await;
    assert!(retrying.last_error.unwrap().contains("the carrier is busy"));

    // The clock stands still, so only the cancellation can end the delay.
    world.cancel(&jobs[3]).await;
    world.await_state(&jobs[3], MessageState::Cancelled).await;
    // The other messages of a batch have the same delay.
    if cell.mode == Mode::Batch {
        world.until_effects(4).await;
    }
    world.await_state(&jobs[5], MessageState::Handled).await;

    // A late cancellation and a copy change nothing.
    world.cancel(&jobs[0]).await;
    assert!(world.status(&jobs[0]).await.is_cancellation_requested);
    world.publish(&jobs[..1]).await;
    world.finish(running, [1, 3, 5, 6], &[]).await;
    assert_eq!(world.status(&jobs[0]).await.state, MessageState::Handled);
}

// On SQLite, a handler's transaction keeps each other writer waiting, also the one that cancels.
on_servers!(a_cancellation_rolls_back_a_running_handler:
    plain = Database Plain,
    jetstream = JetStream Plain,
    ordered = JetStream Ordered,
    shared = Database Shared,
    batch = JetStream Batch,
    without_tx = Database WithoutTransaction,
);

async fn a_cancellation_rolls_back_a_running_handler(cell: Cell) {
    let world = World::open(cell).await;
    let jobs = jobs(5, |number| {
        Vec::from_iter((number == 3).then_some(Step::Hang))
    });
    world.publish(&jobs).await;
    let running = world.start().await;
    eventually("the call", DEADLINE, async || {
        world.probe.hangs.load(SeqCst)
    })
    .await;
    world.cancel(&jobs[2]).await;
    world.await_state(&jobs[2], MessageState::Cancelled).await;
    world.finish(running, [1, 2, 4, 5], &[]).await;
    // A shared transaction runs a slow message again separately, which uses no attempt.
    let attempts = world.probe.attempts(3);
    assert!(attempts.iter().all(|attempt| *attempt == 1), "{attempts:?}");
}

on_servers!(a_shared_transaction_without_a_cancellation_runs_once: shared = Database Shared);

/// The inbox detects a cancellation by the number of rows, which other statements of a shared transaction also raise.
async fn a_shared_transaction_without_a_cancellation_runs_once(cell: Cell) {
    let world = World::open(cell).await;
    world.publish(&jobs(8, |_| Vec::new())).await;
    world.finish(world.start().await, 1..=8, &[]).await;
    assert_eq!(world.probe.calls(), 8);
}

on_servers!(the_first_cancellation_reaches_another_process_at_once: ordered = Database Ordered);

/// The second job starts long before the next poll, and a call would end before a poll could interrupt it.
async fn the_first_cancellation_reaches_another_process_at_once(cell: Cell) {
    let world = World::open(cell).await;
    cancel_the_next_job(&world).await;
}

async fn cancel_the_next_job(world: &World) {
    let mut jobs = of_one_key(1..=3);
    jobs[0].steps = vec![Step::Hang];
    let running = world.start().await;
    world.publish(&jobs).await;
    eventually("the call", DEADLINE, async || {
        world.probe.hangs.load(SeqCst)
    })
    .await;
    world.cancel(&jobs[1]).await;
    world.probe.repair();
    world.finish(running, [1, 3], &[]).await;
    assert_eq!(world.probe.attempts(2), [0; 0]);
}

on_servers!(the_first_cancellation_reaches_the_second_service_of_a_store: ordered = Database Ordered);

async fn the_first_cancellation_reaches_the_second_service_of_a_store(cell: Cell) {
    let world = World::open(cell).await;
    // No poll can report the cancellation.
    set_periods(|periods| periods.operator_requests = Duration::from_hours(1));
    let first = Bus::new("billing", world.bus.store().clone()).runtime();
    let first = world.start_runtime(first.consumer(handlers![send])).await;
    let mail = Mail(Duration::ZERO);
    world.publish(&[mail]).await;
    world
        .until("the mail", async || world.count("mails").await == 1)
        .await;
    cancel_the_next_job(&world).await;
    first.stop().await.unwrap();
}

matrix!(an_operator_cancels_a_backlog_while_no_process_runs);

/// RabbitMQ and Kafka still have the messages, so there the consumer cancels them when they arrive.
async fn an_operator_cancels_a_backlog_while_no_process_runs(cell: Cell) {
    let world = World::open(cell).await;
    world.start().await.stop().await.unwrap();
    let jobs = of_one_key(1..=6);
    world.publish(&jobs).await;
    let admin = world.admin();
    let is_listed = world.source.is_none();

    let of_key = admin
        .plan(Action::Cancel(MessageFilter::default().into()))
        .await
        .unwrap();
    assert_eq!(of_key.messages().len(), if is_listed { 6 } else { 0 });
    assert_eq!(
        of_key.warnings().concat().contains("cannot be searched"),
        !is_listed
    );

    let ids = Selection::Ids(vec![id(&jobs[1]).into(), id(&jobs[2]).into()]);
    let outcome = admin.run(Action::Cancel(ids), "ann", "").await.unwrap();
    if is_listed {
        assert_eq!(outcome.summary, "2 messages cancelled");
        assert_eq!(world.status(&jobs[1]).await.state, MessageState::Cancelled);
        let all = MessageFilter::default();
        assert_eq!(
            admin
                .messages(MessageState::Waiting, &all)
                .await
                .unwrap()
                .len(),
            4
        );
    } else {
        assert_eq!(
            outcome.summary,
            "cancellation requested for 2 messages; 2 messages cannot be restored"
        );
    }
    world.finish(world.start().await, [1, 4, 5, 6], &[]).await;
    assert_eq!(world.status(&jobs[2]).await.state, MessageState::Cancelled);
    assert_eq!(world.probe.attempts(2), [0; 0]);
}
