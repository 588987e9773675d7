//! The overview names the cause when messages wait and are no dead letters.

use std::{assert_matches, time::Duration};

use outbox::{
    DeadKeyPolicy, JetStream, StreamSpec,
    admin::{
        Action, Admin, AdminError, Advice, Component, EntryKind, MessageFilter, MessageState,
        Step as Next,
    },
    health::Problem,
};
use outbox_tests::{Database, Operate, chain, eventually};

use super::{
    cell::{Broker, Cell, Mode},
    job_service::{Step, jobs, of_one_key},
    world::World,
};
use crate::support::shop::DEADLINE;

async fn open(broker: Broker, mode: Mode, database: Database) -> World {
    World::open(Cell {
        library: crate::consume::cell::Library::SeaOrm,
        broker,
        mode,
        database,
    })
    .await
}

fn worker() -> Component {
    Component::Consumer("worker".to_owned())
}

/// Waits until the overview has a problem with this code. These tests run no relay, so that problem is left out.
async fn until_first(admin: &Admin, code: &str) -> Problem {
    eventually(code, DEADLINE, async || {
        let mut problems = admin.overview().await.problems;
        problems.retain(|it| {
            it.code() != "settings" && !matches!(it.component(), Some(Component::Relay(_)))
        });
        match problems.first() {
            Some(first) if first.code() == code => Ok(first.clone()),
            _ => Err(format!("{problems:?}")),
        }
    })
    .await
}

/// Makes the tests `name::jetstream` and `name::database`.
macro_rules! on_both_brokers {
    ($name:ident, $mode:ident, $database:ident) => {
        mod $name {
            use super::*;

            async fn run(broker: Broker) {
                let world = open(broker, Mode::$mode, Database::$database).await;
                super::$name(&world, &world.admin()).await;
            }

            #[tokio::test(flavor = "multi_thread")]
            async fn jetstream() {
                run(Broker::JetStream).await;
            }

            #[tokio::test(flavor = "multi_thread")]
            async fn database() {
                run(Broker::Database).await;
            }
        }
    };
}

async fn a_handler_that_always_fails_is_named_before_a_message_dies(world: &World, admin: &Admin) {
    let patient = Mode::Plain
        .consumer()
        .options(|options| options.max_attempts(20));
    let running = world.start_consumer(patient).await;
    world.advance(Duration::from_secs(5)).await;
    world.publish(&jobs(60, |_| vec![Step::Fail])).await;
    let failing = until_first(admin, "handlers-failing").await;
    assert_eq!(
        failing.error(),
        Some("the handler failed: the carrier is closed")
    );
    assert_eq!(world.dead_letters().await, []);
    eventually("the curves", DEADLINE, async || {
        let mut activity = admin.activity().await.unwrap().into_iter();
        activity.any(|it| it.consumer.is_some() && it.failed.iter().sum::<u64>() >= 10)
    })
    .await;

    // The advice follows the state.
    assert_eq!(
        Advice::of(&failing).step,
        Next::Apply(Action::Pause(worker()))
    );
    admin.act(Action::Pause(worker())).await.unwrap();
    let paused = until_first(admin, "paused").await;
    assert_eq!(
        (paused.error(), Advice::of(&paused).step),
        (failing.error(), Next::Apply(Action::Resume(worker())))
    );
    world.probe.repair();
    admin.act(Action::Resume(worker())).await.unwrap();
    world.finish(running, 1..=60, &[]).await;
}

on_both_brokers!(
    a_handler_that_always_fails_is_named_before_a_message_dies,
    Plain,
    Postgres
);

async fn a_handler_that_hangs_is_named_before_its_time_out(world: &World, admin: &Admin) {
    let running = world.start().await;
    world
        .publish(&jobs(2, |number| {
            Vec::from_iter((number == 1).then_some(Step::Hang))
        }))
        .await;
    let calls = eventually("a running message", DEADLINE, async || {
        Some(
            admin
                .messages(MessageState::Running, &MessageFilter::default())
                .await
                .unwrap(),
        )
        .filter(|it| !it.is_empty())
    })
    .await;
    assert!(
        matches!(&calls[..], [call] if  call.key.as_deref() == Some("1")),
        "{calls:?}"
    );
    assert_eq!(
        world.count("outbox_attempt").await,
        0,
        "a first attempt writes nothing"
    );
    world.probe.repair();
    world.finish(running, 1..=2, &[]).await;
}

on_both_brokers!(
    a_handler_that_hangs_is_named_before_its_time_out,
    Plain,
    Postgres
);

/// Waits for a message in `state`, and returns what its history says about the consumer.
async fn history_in_the_consumer(admin: &Admin, state: MessageState) -> Vec<String> {
    let message = eventually("a message in that state", DEADLINE, async || {
        let messages = admin.messages(state, &MessageFilter::default()).await;
        messages.unwrap().pop()
    })
    .await;
    let mut entries = admin.history(&message.id).await.unwrap().entries;
    entries.retain(|entry| entry.consumer.is_some());
    entries.into_iter().map(|entry| entry.text).collect()
}

async fn a_running_retry_is_listed_once_with_its_last_error(world: &World, admin: &Admin) {
    let running = world.start().await;
    let steps = |_| vec![Step::FailOnce, Step::Hang];
    world.publish(&jobs(1, steps)).await;
    let is_retried = async || world.probe.calls() == 2;
    world.until("the retry", is_retried).await;

    let texts = history_in_the_consumer(admin, MessageState::Running).await;
    assert_eq!(texts.len(), 1, "{texts:?}");
    assert!(texts[0].starts_with("runs again"), "{texts:?}");
    assert!(texts[0].contains("the carrier is closed"), "{texts:?}");
    world.probe.repair();
    world.finish(running, [1], &[]).await;
}

on_both_brokers!(
    a_running_retry_is_listed_once_with_its_last_error,
    Plain,
    Postgres
);

async fn a_wait_for_another_service_is_not_shown_as_a_failed_attempt(world: &World, admin: &Admin) {
    let running = world.start().await;
    world.publish(&jobs(1, |_| vec![Step::Unavailable])).await;

    let texts = history_in_the_consumer(admin, MessageState::Retrying).await;
    assert!(texts[0].starts_with("has used no attempt"), "{texts:?}");
    world.probe.repair();
    world.finish(running, [1], &[]).await;
}

on_both_brokers!(
    a_wait_for_another_service_is_not_shown_as_a_failed_attempt,
    Plain,
    Postgres
);

async fn a_blocked_message_names_the_message_that_blocks_it(world: &World, admin: &Admin) {
    let running = world
        .start_consumer(Mode::Ordered.consumer().on_dead_event(DeadKeyPolicy::Block))
        .await;
    let mut jobs = of_one_key(1..=3);
    jobs[0].steps.push(Step::RetryAfter);
    world.publish(&jobs).await;
    let all = MessageFilter::default();
    let (first, blocked) = eventually("a retry and two followers", DEADLINE, async || {
        let first = admin
            .messages(MessageState::Retrying, &all)
            .await
            .unwrap()
            .pop()?;
        let blocked = admin.messages(MessageState::Blocked, &all).await.unwrap();
        (blocked.len() == 2).then_some((first, blocked))
    })
    .await;
    assert!(
        blocked.iter().all(|it| it
            .blocked_by
            .as_ref()
            .is_some_and(|by| by.id == first.id && !by.is_dead)),
        "{blocked:?}"
    );

    admin
        .act(Action::DeadLetterNow(first.id.into()))
        .await
        .unwrap();
    let id = eventually("a blocked key", DEADLINE, async || {
        until_first(admin, "dead-letters").await.dead_letter()
    })
    .await;
    assert_eq!(id, world.dead_letters().await[0].id);
    let history = admin.history(&blocked[1].id).await.unwrap();
    let mut entries = history.entries.iter();
    assert!(
        entries.any(|it| it.kind == EntryKind::Stuck && it.link == Some(id.into())),
        "{history:?}"
    );
    assert_eq!(admin.overview().await.consumers.len(), 1);
    assert!(admin.release_key(id).await.unwrap());
    world.finish(running, [2, 3], &["operator"]).await;
}

on_both_brokers!(
    a_blocked_message_names_the_message_that_blocks_it,
    Ordered,
    Sqlite
);

#[tokio::test(flavor = "multi_thread")]
async fn messages_that_expire_are_a_problem_before_and_a_counted_loss_after() {
    let world = open(Broker::JetStream, Mode::Plain, Database::Sqlite).await;
    let nats = world.nats.as_ref().unwrap();
    let admin = world.bus.admin().broker(nats.broker.clone());
    // Two processes must count the loss once.
    let running = [world.start().await, world.start().await];
    let mut config = nats
        .jetstream
        .get_stream("SHOP")
        .await
        .unwrap()
        .cached_info()
        .config
        .clone();
    (config.max_age, config.duplicate_window) = (Duration::from_secs(15), Duration::from_secs(1));
    nats.jetstream.update_stream(config).await.unwrap();
    admin.act(Action::Pause(worker())).await.unwrap();
    let is_paused = async || {
        running
            .iter()
            .all(|it| it.health().report().consumers[0].paused)
    };
    eventually("the pause", DEADLINE, is_paused).await;
    world.publish(&jobs(10, |_| vec![])).await;
    let expiring = until_first(&admin, "messages-expiring").await;
    assert!(expiring.count() == Some(10), "{expiring:?}");

    eventually("the stored count", DEADLINE, async || {
        world.count("outbox_loss WHERE lost = 10").await == 1
    })
    .await;
    admin.act(Action::Resume(worker())).await.unwrap();
    world.publish(&of_one_key(11..=30)).await;
    world.until_effects(20).await;
    let expired = until_first(&admin, "messages-lost").await;
    assert!(expired.count() == Some(10), "{expired:?}");
    let Next::Apply(acknowledge) = Advice::of(&expired).step else {
        panic!("no action")
    };
    admin.act(acknowledge).await.unwrap();
    assert_eq!(admin.overview().await.problems_of(&worker()).count(), 0);
    for running in running {
        running.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn another_broker_or_an_unknown_name_is_refused() {
    let world = open(Broker::JetStream, Mode::Plain, Database::Sqlite).await;
    let running = world.start().await;
    let url = world.nats.as_ref().unwrap().server.nats().url();
    let renamed = JetStream::builder()
        .stream(StreamSpec::new("SHOP", ["shop.>"]))
        .dead_letters("OTHER", "other");
    let renamed = world
        .bus
        .admin()
        .broker(renamed.connect(url).await.unwrap());
    let (without_nats, all) = (world.bus.admin(), MessageFilter::default());
    for problem in [
        until_first(&without_nats, "unknown").await,
        until_first(&renamed, "unknown").await,
    ] {
        let error = problem.error().unwrap();
        assert!(
            error.contains("uses NATS JetStream at") && error.contains("OUTBOX_DLQ"),
            "{error}"
        );
    }
    for result in [
        without_nats.act(Action::RetryNow(all.clone().into())).await,
        renamed.discard(all.clone()).await,
    ] {
        assert_matches!(result, Err(AdminError::WrongBroker { .. }));
    }

    let typo = without_nats
        .act(Action::Pause(Component::Consumer("woker".to_owned())))
        .await;
    assert_eq!(
        chain(&typo.unwrap_err()),
        "there is no consumer `woker`: did you mean `worker`?"
    );
    let other_service = outbox::Bus::new("depot", world.db.connection.clone()).admin();
    for result in [
        other_service.act(Action::Pause(worker())).await,
        without_nats
            .act(Action::Pause(Component::Relay("partner".to_owned())))
            .await,
    ] {
        assert_matches!(result, Err(AdminError::UnknownName { .. }));
    }
    assert_eq!(world.count("outbox_audit_log").await, 0);
    running.stop().await.unwrap();
}
