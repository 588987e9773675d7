//! An operator finds jobs, looks into them, and cancels them.

use std::{slice::from_ref, sync::Arc, time::Duration};

use futures_util::future::join_all;
use outbox::{
    Bus, Consumer, Context, HandlerError, IntegrationEvent, PublishOptions, State,
    admin::{Action, Component, MessageFilter, MessageRef, MessageState, Selection, SubjectCount},
    handler, handlers,
};
use outbox_core::broker::PublishingBroker;
use outbox_tests::{Database, Operate, eventually};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::support::{Workers, job, on_each_broker, worker};
use crate::{
    consume::{
        cell::{Broker, Cell, Mode},
        job_service::{Job, Step},
        publish::{id, message},
        sagas::fixture::on_direct_brokers,
        world::World,
    },
    support::shop::{DEADLINE, numbers},
};

fn with_key(key: &str) -> MessageFilter {
    let mut filter = MessageFilter::default();
    filter.key = Some(key.to_owned());
    filter
}

/// No time-out may end a call in place of the cancellation.
fn patient(consumer: Consumer) -> Consumer {
    consumer.options(|options| options.timeout(Duration::from_hours(1)))
}

async fn schedule(world: &World, job: &Job) {
    let tx = world.bus.begin().await.unwrap();
    let later = PublishOptions::new()
        .id(id(job))
        .delay(Duration::from_hours(1));
    world.bus.publish_with(&tx, job, later).await.unwrap();
    tx.commit().await.unwrap();
}

on_each_broker!(an_operator_cancels_each_state_of_exactly_one_key);

async fn an_operator_cancels_each_state_of_exactly_one_key(cell: Cell) {
    let mut workers = Workers::open(cell).await;
    workers
        .start(2, || patient(worker()).concurrency_per_key(1))
        .await;
    let world = &workers.world;
    let admin = world.admin();
    let retrying = job(1, "7", &[Step::RetryAfter]);
    world.publish(from_ref(&retrying)).await;
    world.await_state(&retrying, MessageState::Retrying).await;
    let running = job(2, "7", &[Step::Hang]);
    world
        .publish(&[running.clone(), job(3, "17", &[Step::Hang])])
        .await;
    workers.until_calls(3).await;
    let (waiting, scheduled, other_timer) = (job(4, "7", &[]), job(5, "7", &[]), job(6, "70", &[]));
    world.publish(&[waiting.clone(), job(7, "17", &[])]).await;
    schedule(world, &scheduled).await;
    schedule(world, &other_timer).await;
    workers.until_queued(5).await;

    let plan = admin
        .plan(Action::Cancel(with_key("7").into()))
        .await
        .unwrap();
    assert_eq!(plan.question(), "Cancel 4 messages");
    let outcome = admin.apply(&plan, "ann", "a wrong file").await.unwrap();
    assert_eq!(outcome.changed.len(), 4, "{outcome:?}");
    assert!(outcome.requested.len() <= 1, "{outcome:?}");
    for job in [&retrying, &waiting, &scheduled] {
        assert_eq!(world.status(job).await.state, MessageState::Cancelled);
    }
    world.await_state(&running, MessageState::Cancelled).await;
    workers.calls.release([3]);
    // The retry would be due in ten minutes.
    workers.settle().await;
    assert_eq!(workers.calls.sorted(), [1, 2, 3, 7]);
    assert_eq!(
        world.status(&other_timer).await.state,
        MessageState::Scheduled
    );
    assert!(world.dead_letters().await.is_empty());
    workers.until_rows("outbox_attempt", 0).await;

    for job in [&retrying, &waiting] {
        let by_id = || MessageRef::from(id(job));
        assert!(admin.act(Action::Restore(by_id().into())).await.unwrap());
        world.await_state(job, MessageState::Handled).await;
    }
    assert_eq!(workers.calls.sorted(), [1, 1, 2, 3, 4, 7]);
    workers.stop().await;
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.{tenant}.exports.{format}")]
struct Export {
    tenant: String,
    format: String,
}

/// Each entry has the consumer and the subject of a call.
type Exports = Arc<Mutex<Vec<String>>>;

#[handler(consumer = "exports")]
async fn export(_: Export, calls: State<Exports>, cx: Context) -> Result<(), HandlerError> {
    calls
        .lock()
        .push(format!("{} {}", cx.consumer(), cx.subject()));
    Ok(())
}

async fn publish_exports(bus: &Bus, format: &str) {
    let tx = bus.begin().await.unwrap();
    for tenant in ["a", "ab"] {
        let (tenant, format) = (tenant.to_owned(), format.to_owned());
        bus.publish(&tx, &Export { tenant, format }).await.unwrap();
    }
    tx.commit().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_refuses_a_key_without_its_tenant() {
    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.{tenant}.invoices.print", key = number)]
    struct Print {
        tenant: String,
        number: i64,
    }

    #[handler(consumer = "printer")]
    async fn print(_: Print) -> Result<(), HandlerError> {
        Ok(())
    }

    let world = World::open(Cell::of(Mode::Plain, Database::Sqlite)).await;
    let runtime = world.bus.runtime().consumer(handlers![print]);
    world.start_as_it_is(runtime).await.stop().await.unwrap();
    let jobs = ["a", "b"].map(|tenant| Print {
        tenant: tenant.to_owned(),
        number: 7,
    });
    world.publish(&jobs).await;

    let mut filter = MessageFilter::default();
    filter.key = Some("7".to_owned());
    let admin = world.admin();
    let refusal = admin
        .plan(Action::Cancel(filter.clone().into()))
        .await
        .unwrap_err();
    assert!(refusal.to_string().contains("(`a`, `b`)"), "{refusal}");
    filter.tenant = Some("a".to_owned());
    let plan = admin.plan(Action::Cancel(filter.into())).await.unwrap();
    assert_eq!(plan.messages().len(), 1);
}

on_direct_brokers!(
    a_tenant_is_cancelled_only_in_the_consumers_that_can_cancel,
    a_large_backlog_is_cancelled_and_takes_no_token,
    a_replay_and_a_message_without_a_handler_are_cancelled,
    the_payload_and_the_progress_of_a_job_are_shown_to_its_own_service,
);

/// One export of each tenant waits in the broker, and one in the outbox.
async fn a_tenant_is_cancelled_only_in_the_consumers_that_can_cancel(cell: Cell) {
    let world = World::open(cell).await;
    let calls = Exports::default();
    let service = |name| Bus::new(name, world.db.connection.clone());
    let start = async || {
        let limited = handlers![export].concurrency_per_tenant(2);
        let shop = service("shop")
            .runtime()
            .state(Arc::clone(&calls))
            .consumer(limited);
        let shop = shop.consumer(handlers![export].named("plain"));
        let shop = shop.consumer(handlers![export].named("cache").without_inbox());
        let other = service("other").runtime().state(Arc::clone(&calls));
        let other = other.consumer(handlers![export].named("foreign"));
        [
            world.start_as_it_is(shop).await,
            world.start_as_it_is(other).await,
        ]
    };
    for running in start().await {
        running.stop().await.unwrap();
    }
    let relay = world.start_as_it_is(service("relay").runtime()).await;
    publish_exports(&world.bus, "csv").await;
    eventually("an empty outbox", DEADLINE, async || {
        world.count("outbox_event").await == 0
    })
    .await;
    relay.stop().await.unwrap();
    publish_exports(&world.bus, "pdf").await;

    let admin = world.admin();
    let mut of_tenant = MessageFilter::default();
    of_tenant.tenant = Some("a".to_owned());
    let plan = admin.plan(Action::Cancel(of_tenant.into())).await.unwrap();
    assert!(
        plan.warnings().concat().contains("`cache` has no inbox"),
        "{plan:?}"
    );
    let outcome = admin.apply(&plan, "ann", "").await.unwrap();
    assert_eq!(
        outcome.summary,
        "2 messages cancelled, cancellation requested for 2 messages; 2 messages cannot be restored"
    );
    let mut on_subject = MessageFilter::for_consumer("plain");
    on_subject.subject = Some("shop.*.exports.pdf".to_owned());
    assert!(admin.act(Action::Cancel(on_subject.into())).await.unwrap());

    let runtimes = start().await;
    eventually("all exports", DEADLINE, async || {
        world.count("outbox_inbox").await == 12 && calls.lock().len() >= 11
    })
    .await;
    for running in runtimes {
        running.stop().await.unwrap();
    }
    let mut own = calls.lock().clone();
    own.retain(|call| call.starts_with("exports") || call.starts_with("plain"));
    own.sort();
    let expected = [
        "exports shop.ab.exports.csv",
        "exports shop.ab.exports.pdf",
        "plain shop.ab.exports.csv",
    ];
    assert_eq!(own, expected);
}

/// The rate limit would need twenty minutes for the backlog. The plan's filter stays valid while the consumer works.
async fn a_large_backlog_is_cancelled_and_takes_no_token(cell: Cell) {
    const BACKLOG: i64 = 1200;
    let mut workers = Workers::open(cell).await;
    // JetStream keeps the backlog of a consumer without slots.
    let limited = || match cell.broker {
        Broker::Database => worker()
            .rate_limit(1, Duration::from_secs(1))
            .concurrency_per_key(16),
        _ => worker().rate_limit(1, Duration::from_secs(1)),
    };
    workers.start(1, limited).await;
    let world = &workers.world;
    let backlog = Vec::from_iter((1..=BACKLOG).map(|number| message(&job(number, "7", &[]))));
    let publisher = world.bus.broker().publisher().await.unwrap();
    for chunk in backlog.chunks(250) {
        let store = async |message: &outbox_core::broker::WireMessage| match cell.broker {
            Broker::Database => publisher.publish(message.clone()).await.is_ok(),
            _ => world.store(message.clone()).await,
        };
        assert!(!join_all(chunk.iter().map(store)).await.contains(&false));
    }
    let admin = world.admin();
    let seen = admin
        .plan(Action::Cancel(with_key("7").into()))
        .await
        .unwrap();
    workers.until_calls(workers.calls.started().len() + 2).await;
    world.clock.advance(Duration::from_secs(1));
    world.publish(&[job(0, "7", &[])]).await;
    let confirmed = admin.plan(seen.action().clone()).await.unwrap();
    assert_eq!(confirmed.digest(), seen.digest());
    let outcome = admin.apply(&confirmed, "ann", "").await.unwrap();

    workers.until_started(0).await;
    workers.settle().await;
    let cancelled = world.count("outbox_inbox WHERE discarded <> 0").await;
    assert_eq!(
        cancelled + world.count("outbox_inbox WHERE discarded = 0").await,
        BACKLOG + 1
    );
    assert!(cancelled >= (outcome.changed.len() - outcome.requested.len()) as i64);
    assert!(cancelled > BACKLOG - 100, "{cancelled}");
    assert!(workers.calls.started().len() < 100);
    // Only a job that had started has no letter. The letters have the order of the backlog.
    let letters = "SELECT origin_seq AS number FROM outbox_dead_letter WHERE state = 'discarded' ORDER BY outbox_dead_letter.number";
    let letters = numbers(&world.db.connection, letters).await;
    assert!(
        letters.len() as i64 >= cancelled - 16,
        "{} of {cancelled}",
        letters.len()
    );
    assert!(letters.is_sorted());
    workers.stop().await;
}

/// The first job holds the only slot of the key, so the consumer can drop no message.
async fn a_cancelled_backlog_leaves_the_queue_at_once(database: Database) {
    let limits: [fn(Consumer) -> Consumer; 2] = [Consumer::ordered, |consumer| {
        consumer.concurrency_per_key(1)
    }];
    let mut workers = Workers::open(Cell::of(Mode::Plain, database)).await;
    for (first, limit) in [0, 100].into_iter().zip(limits) {
        workers.start(1, || limit(patient(worker()))).await;
        let world = &workers.world;
        let admin = world.admin();
        world.publish(&[job(first, "7", &[Step::Hang])]).await;
        workers.until_started(first).await;
        let backlog = Vec::from_iter((1..=20).map(|offset| job(first + offset, "7", &[])));
        world.publish(&backlog[..10]).await;
        workers.until_rows("outbox_queue_claim", 11).await;
        // The second half stays unread.
        let pause = admin.act(Action::Pause(Component::Consumer("worker".to_owned())));
        pause.await.unwrap();
        world.publish(&backlog[10..]).await;
        workers.until_queued(21).await;

        let ids = backlog[..19].iter().map(|job| MessageRef::from(id(job)));
        let cancel = Action::Cancel(Selection::Ids(ids.collect()));
        assert!(admin.act(cancel).await.unwrap());
        assert_eq!(world.count("outbox_queue_message").await, 2);

        let resume = admin.act(Action::Resume(Component::Consumer("worker".to_owned())));
        resume.await.unwrap();
        workers.calls.release([first]);
        workers.until_started(first + 20).await;
        workers.settle().await;
        workers.stop().await;
    }
    assert_eq!(workers.calls.started(), [0, 20, 100, 120]);
}

outbox_tests::test_on!(a_cancelled_backlog_leaves_the_queue_at_once: postgres, mariadb, mysql, sqlite);

#[handler(consumer = "worker")]
async fn import(job: Job, bus: State<Bus>, cx: Context) -> Result<(), HandlerError> {
    match job.steps.first() {
        Some(Step::Reject) => return Err(HandlerError::reject("a wrong file")),
        Some(Step::Hang) => {}
        _ => return Ok(()),
    }
    let _: Option<String> = cx.checkpoint().await?;
    for line in [1000, 2000] {
        let tx = bus.begin().await?;
        cx.save_checkpoint(&tx, line, &format!("line {line}"))
            .await?;
        tx.commit().await?;
    }
    std::future::pending().await
}

async fn the_payload_and_the_progress_of_a_job_are_shown_to_its_own_service(cell: Cell) {
    let world = World::open(cell).await;
    let bus = world.real_clock_bus();
    let consumer = patient(handlers![import]).concurrency(1);
    let running = world
        .start_runtime(bus.runtime().state(bus.clone()).consumer(consumer))
        .await;
    let (done, dead) = (job(1, "7", &[]), job(2, "7", &[Step::Reject]));
    let (long, waiting) = (job(3, "7", &[Step::Hang]), job(4, "7", &[]));
    // The copy is no call.
    for job in [&done, &done, &dead, &long] {
        world.publish(from_ref(job)).await;
    }
    let admin = world.admin();
    let mut filter = with_key("7");
    filter.subject = Some("shop.jobs.*".to_owned());
    let listed = eventually(
        "the second checkpoint of the long job",
        DEADLINE,
        async || {
            let listed = admin
                .messages(MessageState::Running, &filter)
                .await
                .unwrap()
                .pop()?;
            (listed.progress.as_ref()?.checkpoints == 2).then_some(listed)
        },
    )
    .await;
    world.publish(from_ref(&waiting)).await;

    let found = admin.with_key("7").await.unwrap().messages;
    let counts = Vec::from_iter(
        SubjectCount::of(&found)
            .into_iter()
            .map(|count| (count.state, count.count)),
    );
    let states = [
        MessageState::Dead,
        MessageState::Running,
        MessageState::Waiting,
        MessageState::Handled,
    ];
    assert_eq!(counts, states.map(|state| (state, 1)));

    let stranger = Bus::new("other", world.db.connection.clone())
        .admin()
        .broker(world.broker());
    for job in [&done, &long, &waiting] {
        let content = admin.open(&id(job).into(), "ann").await.unwrap().unwrap();
        assert_eq!(content.payload, serde_json::to_vec(job).unwrap());
        let checkpoint = content.checkpoints.get("worker").map(String::as_str);
        assert_eq!(checkpoint, (job.number == 3).then_some("\"line 2000\""));
        assert_eq!(stranger.open(&id(job).into(), "eve").await.unwrap(), None);
    }
    assert_eq!(
        world.count("outbox_audit_log WHERE action = 'open'").await,
        3
    );
    let erased = MessageRef::from(id(&dead));
    assert!(
        admin
            .act(Action::Erase(erased.clone().into()))
            .await
            .unwrap()
    );
    assert_eq!(admin.open(&erased, "ann").await.unwrap(), None);

    // A heartbeat lists the call after five seconds.
    eventually("the heartbeat", DEADLINE, async || {
        let running = admin
            .messages(MessageState::Running, &MessageFilter::default())
            .await
            .unwrap();
        running.iter().any(|message| message.process.is_some())
    })
    .await;
    assert!(admin.act(Action::Cancel(listed.id.into())).await.unwrap());
    world.await_state(&waiting, MessageState::Handled).await;
    // The stop reports the calls since the last heartbeat.
    running.stop().await.unwrap();
    let statistics = admin.handler_statistics("worker").await.unwrap();
    let statistics = statistics.values().next().unwrap();
    assert_eq!((statistics.calls, statistics.failures), (4, 1));
    assert!(
        statistics.longest > Duration::from_secs(5),
        "{statistics:?}"
    );
    assert!(statistics.mean < statistics.longest / 2, "{statistics:?}");
}

/// The handler has a transaction, and is too young for the list of running messages. So the discard meets its inbox row.
async fn a_discard_waits_for_a_handler_that_has_just_started(database: Database) {
    let world = World::open(Cell::of(Mode::Plain, database)).await;
    let running = world.start_consumer(patient(Mode::Plain.consumer())).await;
    let job = job(1, "7", &[Step::Hang]);
    world.publish(from_ref(&job)).await;
    eventually("the call", DEADLINE, async || world.probe.running() == 1).await;
    assert!(
        world
            .admin()
            .act(Action::Cancel(with_key("7").into()))
            .await
            .unwrap()
    );
    world.await_state(&job, MessageState::Cancelled).await;
    world.finish(running, [], &[]).await;
    assert_eq!(world.count("outbox_attempt").await, 0);
}

outbox_tests::test_on!(a_discard_waits_for_a_handler_that_has_just_started: postgres, mariadb, mysql);

async fn a_replay_and_a_message_without_a_handler_are_cancelled(cell: Cell) {
    let mut workers = Workers::open(cell).await;
    workers.start(1, worker).await;
    let (replayed, dying) = (
        job(1, "7", &[Step::RejectOnce]),
        job(2, "8", &[Step::RetryAfter]),
    );
    let mut unknown = message(&job(3, "7", &[]));
    let other_headers = unknown
        .headers
        .iter()
        .filter(|(name, _)| *name != "ce-type");
    unknown.headers = other_headers
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect();
    unknown.headers.append("ce-type", "shop.jobs.renamed");
    let world = &workers.world;
    // The replays are due by the clock of the workers.
    let admin = world.real_clock_bus().admin().broker(world.broker());
    assert!(world.store(unknown).await);
    world.publish(&[replayed.clone(), dying.clone()]).await;
    world.await_state(&replayed, MessageState::Dead).await;
    workers
        .until_rows("outbox_attempt WHERE receipt IS NOT NULL", 2)
        .await;

    // This job dies while the operator reads the plan, so its later replay must run.
    let too_late = admin
        .plan(Action::Cancel(with_key("8").into()))
        .await
        .unwrap();
    assert!(
        admin
            .act(Action::DeadLetterNow(with_key("8").into()))
            .await
            .unwrap()
    );
    world.await_state(&dying, MessageState::Dead).await;
    assert_eq!(
        admin
            .apply(&too_late, "ann", "")
            .await
            .unwrap()
            .skipped
            .len(),
        1
    );
    workers.stop().await;

    assert!(admin.replay(MessageFilter::default()).await.unwrap());
    let outcome = admin
        .run(Action::Cancel(with_key("7").into()), "ann", "")
        .await
        .unwrap();
    assert_eq!(outcome.changed.len(), 2, "{outcome:?}");
    workers.start(1, worker).await;
    workers
        .world
        .await_state(&dying, MessageState::Handled)
        .await;
    workers
        .world
        .await_state(&replayed, MessageState::Cancelled)
        .await;
    workers.settle().await;
    workers.until_rows("outbox_attempt", 0).await;
    assert_eq!(workers.calls.sorted(), [1, 2, 2]);
    workers.stop().await;
}
