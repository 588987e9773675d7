//! A cancellation hits the messages that were published before it, and no later message with the same id.

use std::{sync::atomic::Ordering::SeqCst, time::Duration};

use outbox::{
    Bus, PublishOptions, SqlValue, Transaction,
    admin::{Action, MessageFilter},
    job::MessageState,
    relay::Relay,
};
use outbox_tests::{Database, eventually, test_on};
use sea_orm::{ConnectionTrait, Statement};
use uuid::Uuid;

use crate::{
    consume::{
        cell::{Cell, Mode, matrix, on_servers},
        job_service::{Job, RETRY_AFTER, Step, jobs},
        publish::message,
        world::World,
    },
    support::shop::DEADLINE,
};

/// A change of the job that has a number as its id.
enum Change<'a> {
    Publish(u128, &'a Job),
    Cancel(u128),
}

use Change::{Cancel, Publish};

async fn apply(bus: &Bus, tx: &Transaction, change: &Change<'_>) {
    match *change {
        Publish(id, job) => {
            let options = PublishOptions::new().id(Uuid::from_u128(id));
            bus.publish_with(tx, job, options).await.unwrap();
        }
        Cancel(id) => drop(bus.cancel(tx, Uuid::from_u128(id)).await.unwrap()),
    }
}

/// Commits the changes in one transaction, and relays their events.
async fn commit(world: &World, changes: &[Change<'_>]) {
    let tx = world.bus.begin().await.unwrap();
    for change in changes {
        apply(&world.bus, &tx, change).await;
    }
    tx.commit().await.unwrap();
    relay(world, "seq").await;
}

/// Moves the outbox to the broker. RabbitMQ and Kafka get the rows in the SQL `order`, and count them for the world.
async fn relay(world: &World, order: &str) {
    if world.source.is_none() && order == "seq" {
        let relay = Relay::new(world.bus.clone(), world.broker());
        while world.count("outbox_event").await > 0 {
            relay.dispatch_batch().await.unwrap();
        }
        return;
    }
    let db = &world.db.connection;
    let sql = format!("SELECT message_id, headers, payload FROM outbox_event ORDER BY {order}");
    let select = Statement::from_string(db.get_database_backend(), sql);
    for row in db.query_all_raw(select).await.unwrap() {
        let id: Uuid = row.try_get("", "message_id").unwrap();
        let lines: String = row.try_get("", "headers").unwrap();
        let payload: Vec<u8> = row.try_get("", "payload").unwrap();
        let mut message = message(&serde_json::from_slice::<Job>(&payload).unwrap());
        let id_line = format!("ce-id: {id}");
        let own = lines.lines().chain([id_line.as_str()]);
        let common = message.headers.iter();
        message.headers = common
            .filter(|(name, _)| !["ce-id", "ce-source"].contains(name))
            .chain(own.filter_map(|line| line.split_once(": ")))
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        message.id = Some(id);
        assert!(world.store(message).await);
    }
    world.run("DELETE FROM outbox_event").await;
}

async fn state(world: &World, id: u128) -> MessageState {
    let status = world.bus.status(Uuid::from_u128(id)).await.unwrap();
    status.of("worker").state
}

async fn await_state(world: &World, id: u128, wanted: MessageState) {
    eventually("the state", DEADLINE, async || {
        let state = state(world, id).await;
        (state == wanted)
            .then_some(())
            .ok_or(format!("job {id} is {state:?}, not {wanted:?}"))
    })
    .await;
}

matrix!(a_cancellation_hits_no_later_message_with_its_id);

async fn a_cancellation_hits_no_later_message_with_its_id(cell: Cell) {
    let world = World::open(cell).await;
    let all = jobs(13, |_| Vec::new());
    let job = |number: usize| &all[number - 1];
    // No earlier job has these ids.
    commit(&world, &[Cancel(1), Publish(1, job(1)), Cancel(2)]).await;
    commit(&world, &[Publish(2, job(2))]).await;
    // The earlier job still waits. It has another payload, or the same.
    commit(&world, &[Publish(3, job(13)), Publish(4, job(4))]).await;
    commit(&world, &[Cancel(3), Publish(3, job(3))]).await;
    commit(&world, &[Cancel(4), Publish(4, job(4))]).await;
    // The later job is cancelled, too.
    commit(&world, &[Cancel(12), Publish(12, job(12)), Cancel(12)]).await;
    commit(&world, &[Publish(5, job(5)), Cancel(5)]).await;
    let running = world.start().await;
    world.settle(&running).await;
    world.assert_result(1..=4, &[]).await;
    assert_eq!(state(&world, 3).await, MessageState::Handled);
    assert_eq!(state(&world, 12).await, MessageState::Cancelled);

    // The consumer has already cancelled the earlier job.
    commit(&world, &[Publish(5, job(5)), Publish(12, job(6))]).await;
    assert_ne!(state(&world, 5).await, MessageState::Cancelled);
    // A cancellation that is too late does not let a copy run.
    commit(&world, &[Cancel(1), Publish(1, job(1))]).await;
    world.settle(&running).await;

    // The cancelled job arrives after the later job is done.
    let tx = world.bus.begin().await.unwrap();
    for change in [Publish(7, job(11)), Cancel(7), Publish(7, job(7))] {
        apply(&world.bus, &tx, &change).await;
    }
    tx.commit().await.unwrap();
    relay(&world, "seq DESC").await;
    world.finish(running, 1..=7, &[]).await;
    assert_eq!(state(&world, 7).await, MessageState::Handled);
}

on_servers!(a_job_replaces_a_running_or_retrying_job_with_its_id:
    plain = Database Plain,
    ordered = JetStream Ordered,
    without_tx = Database WithoutTransaction,
);

async fn a_job_replaces_a_running_or_retrying_job_with_its_id(cell: Cell) {
    let world = World::open(cell).await;
    let mut all = jobs(5, |number| match number {
        3 => vec![Step::Hang],
        2 | 4 => vec![Step::RetryAfter],
        _ => Vec::new(),
    });
    all[0].key = all[2].key.clone();
    all[1].key = all[3].key.clone();
    commit(&world, &[Publish(2, &all[3])]).await;
    let running = world.start().await;
    await_state(&world, 2, MessageState::Retrying).await;
    commit(&world, &[Publish(1, &all[2])]).await;
    eventually("the call", DEADLINE, async || {
        world.probe.hangs.load(SeqCst)
    })
    .await;
    commit(&world, &[Cancel(2), Publish(2, &all[1])]).await;
    eventually("the later job's attempt", DEADLINE, async || {
        !world.probe.attempts(2).is_empty()
    })
    .await;
    // The poll that ends the running job does not end the delay of the later job.
    commit(&world, &[Cancel(1), Publish(1, &all[0])]).await;
    // The later job can stop waiting for the running job's inbox row before that poll. It returns after a short delay.
    eventually("the later job's effect", DEADLINE, async || {
        world.advance(Duration::from_millis(10)).await;
        state(&world, 1).await == MessageState::Handled
    })
    .await;
    await_state(&world, 2, MessageState::Retrying).await;
    assert_eq!(world.probe.attempts(2), [1]);
    world.probe.repair();
    world.advance(RETRY_AFTER * 2).await;
    world.finish(running, [1, 2], &[]).await;
}

on_servers!(a_job_runs_after_an_operator_has_cancelled_its_id:
    plain = Database Plain,
    ordered = JetStream Ordered,
    without_tx = Database WithoutTransaction,
);

async fn a_job_runs_after_an_operator_has_cancelled_its_id(cell: Cell) {
    let world = World::open(cell).await;
    world.start().await.stop().await.unwrap();
    let all = jobs(3, |_| Vec::new());
    commit(&world, &[Publish(1, &all[0]), Publish(2, &all[2])]).await;
    let admin = world.admin();
    let cancel = Action::Cancel(MessageFilter::default().into());
    let outcome = admin.run(cancel, "ann", "").await.unwrap();
    assert_eq!(outcome.summary, "2 messages cancelled");

    // The later job has the same payload, or another.
    commit(&world, &[Publish(1, &all[0]), Publish(2, &all[1])]).await;
    world.finish(world.start().await, [1, 2], &[]).await;
    assert_eq!(state(&world, 1).await, MessageState::Handled);
}

on_servers!(an_operator_sees_and_cancels_a_job_with_a_cancelled_id:
    plain = Database Plain,
    ordered = JetStream Ordered,
    without_tx = Database WithoutTransaction,
);

async fn an_operator_sees_and_cancels_a_job_with_a_cancelled_id(cell: Cell) {
    let world = World::open(cell).await;
    world.start().await.stop().await.unwrap();
    let all = jobs(2, |number| match number {
        2 => vec![Step::Reject],
        _ => Vec::new(),
    });
    let cancel = async || {
        let all = Action::Cancel(MessageFilter::default().into());
        world.admin().run(all, "ann", "").await.unwrap();
    };
    commit(&world, &[Publish(1, &all[0]), Publish(2, &all[1])]).await;
    cancel().await;
    commit(&world, &[Publish(1, &all[0])]).await;
    cancel().await;

    // The discarded letter of the cancelled job must not hide the failure of the equal one.
    commit(&world, &[Publish(2, &all[1])]).await;
    let running = world.start().await;
    let letter = world.until_dead().await;
    assert_eq!(letter.reason, "rejected");
    world.probe.repair();
    world.replay(&letter).await;
    world.until_effects(1).await;
    world.finish(running, [2], &[]).await;
    assert_eq!(state(&world, 1).await, MessageState::Cancelled);
}

on_servers!(a_discarded_letter_stops_no_later_job_with_its_id:
    plain = Database Plain,
    ordered = JetStream Ordered,
    without_tx = Database WithoutTransaction,
);

async fn a_discarded_letter_stops_no_later_job_with_its_id(cell: Cell) {
    let world = World::open(cell).await;
    let job = &jobs(1, |_| vec![Step::Reject])[0];
    let die = async || {
        let running = world.start().await;
        let letter = world.until_dead().await;
        running.stop().await.unwrap();
        letter
    };
    commit(&world, &[Publish(1, job)]).await;
    // The letter is discarded before the cancellation, and the next one after it.
    world.discard(&die().await).await;
    commit(&world, &[Cancel(1), Publish(1, job)]).await;
    let second = die().await;
    commit(&world, &[Cancel(1), Publish(1, job)]).await;
    world.discard(&second).await;
    world.probe.repair();
    world.finish(world.start().await, [1], &[]).await;
    assert_eq!(state(&world, 1).await, MessageState::Handled);
}

on_servers!(the_letter_of_a_later_job_with_the_same_id_blocks_its_key: ordered = JetStream Ordered);

async fn the_letter_of_a_later_job_with_the_same_id_blocks_its_key(cell: Cell) {
    let world = World::open(cell).await;
    let mut all = jobs(2, |number| {
        Vec::from_iter((number == 1).then_some(Step::Reject))
    });
    all[1].key = all[0].key.clone();
    commit(&world, &[Publish(1, &all[0])]).await;
    let running = world.start().await;
    let first = world.until_dead().await;
    commit(
        &world,
        &[Cancel(1), Publish(1, &all[0]), Publish(2, &all[1])],
    )
    .await;
    world.replay(&first).await;
    let blocks = "outbox_dead_letter WHERE state = 'dead' AND blocking_seq IS NOT NULL AND headers LIKE '%aftercancellation%'";
    world
        .until("the later job blocks", async || {
            world.count(blocks).await == 1
        })
        .await;
    assert_eq!(world.effects().await, [0; 0]);
    running.stop().await.unwrap();
}

test_on!(a_delayed_job_runs_after_the_cancellation_of_its_id: postgres, mariadb, mysql, sqlite);

async fn a_delayed_job_runs_after_the_cancellation_of_its_id(database: Database) {
    let world = World::open(Cell::of(Mode::Plain, database)).await;
    let all = jobs(3, |_| Vec::new());
    let tx = world.bus.begin().await.unwrap();
    let set_timer = async |id: u128, job: &Job| {
        let options = PublishOptions::new().id(Uuid::from_u128(id));
        let publishing = world.bus.publish_with(&tx, job, options.delay(RETRY_AFTER));
        publishing.await.unwrap();
    };
    apply(&world.bus, &tx, &Cancel(1)).await;
    set_timer(1, &all[0]).await;
    set_timer(2, &all[2]).await;
    apply(&world.bus, &tx, &Cancel(2)).await;
    apply(&world.bus, &tx, &Publish(2, &all[1])).await;
    tx.commit().await.unwrap();
    assert_eq!(state(&world, 1).await, MessageState::Scheduled);
    assert_eq!(state(&world, 2).await, MessageState::Waiting);

    world.advance(RETRY_AFTER).await;
    let runtime = world.bus.runtime().consumer(world.cell.consumer());
    let running = world
        .start_as_it_is(runtime.state(world.probe.clone()))
        .await;
    await_state(&world, 1, MessageState::Handled).await;
    world.finish(running, [1, 2], &[]).await;
}

test_on!(the_statement_of_a_job_runs_after_the_cancellation_of_its_id: postgres, mariadb, mysql, sqlite);

async fn the_statement_of_a_job_runs_after_the_cancellation_of_its_id(database: Database) {
    let world = World::open(Cell::of(Mode::Plain, database)).await;
    let all = jobs(3, |_| Vec::new());
    commit(&world, &[Publish(1, &all[2]), Cancel(1)]).await;
    let tx = world.bus.begin().await.unwrap();
    for (id, job) in [(1, &all[0]), (2, &all[1])] {
        let options = PublishOptions::new().id(Uuid::from_u128(id));
        for statement in world.bus.statements_with(job, options).unwrap() {
            let values = statement.values.into_iter().map(|value| match value {
                SqlValue::BigInt(number) => number.into(),
                SqlValue::Text(text) => text.into(),
                SqlValue::Bytes(bytes) => bytes.into(),
            });
            let backend = tx.get_database_backend();
            let sql = Statement::from_sql_and_values(backend, statement.sql, values);
            tx.execute_raw(sql).await.unwrap();
        }
    }
    tx.commit().await.unwrap();
    relay(&world, "seq").await;
    world.finish(world.start().await, [1, 2], &[]).await;
}
