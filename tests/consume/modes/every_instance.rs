//! Consumers that run on every instance.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use outbox::{
    Consumer, Context, HandlerError, Running, State, handler, handlers,
    middleware::{self, Next},
    testing::Test,
};
use outbox_core::{Delivery, broker::StartAt};
use outbox_tests::{Database, eventually, sentences};

use crate::{
    consume::{
        cell::{Broker, Cell, Library, Mode},
        job_service::{Job, Step, of_one_key, third_has, work},
        world::{World, problems},
    },
    support::shop::DEADLINE,
};

/// The state of one instance: the job and the attempt of each call.
#[derive(Clone, Default)]
struct Cache(Arc<Mutex<Vec<(i64, u32)>>>);

impl Cache {
    fn calls(&self) -> Vec<(i64, u32)> {
        self.0.lock().unwrap().clone()
    }

    async fn until(&self, number: i64) {
        let has_it = async || self.calls().iter().any(|call| call.0 == number);
        eventually("the instance gets the job", DEADLINE, has_it).await;
    }
}

#[handler(consumer = "cache")]
async fn remember(job: Job, cache: State<Cache>, cx: Context) -> Result<(), HandlerError> {
    cache.0.0.lock().unwrap().push((job.number, cx.attempt()));
    match job.steps.first() {
        Some(Step::Fail) => Err("the socket is closed".into()),
        _ => Ok(()),
    }
}

/// The broker forgets a killed instance after the ack wait.
fn cache() -> Consumer {
    let consumer = handlers![remember].on_every_instance();
    consumer.ack_wait(Duration::from_secs(10))
}

async fn instance(world: &World, consumer: Consumer) -> (Running, Cache) {
    let cache = Cache::default();
    let runtime = world.bus.runtime().state(cache.clone()).consumer(consumer);
    (world.start_runtime(runtime).await, cache)
}

fn first_attempts(numbers: impl IntoIterator<Item = i64>) -> Vec<(i64, u32)> {
    numbers.into_iter().map(|number| (number, 1)).collect()
}

async fn each_gets_all(broker: Broker, database: Database) {
    let world = World::open(Cell {
        library: Library::SeaOrm,
        broker,
        mode: Mode::Plain,
        database,
    })
    .await;
    let worker = world.start().await;
    world.publish(&of_one_key([100])).await;
    let layered = Cache::default();
    let seen = layered.clone();
    let layer = middleware::from_fn(move |delivery: Delivery, next: Next<Delivery>| {
        seen.0.lock().unwrap().push((0, 0));
        next.run(delivery)
    });
    let twice = |options: outbox::HandlerOptions| {
        options
            .max_attempts(2)
            .backoff(outbox::Backoff::fixed(Duration::ZERO))
    };
    let (one, first) = instance(&world, cache().layer(layer).options(twice)).await;
    let (other, second) = instance(&world, cache().options(twice)).await;

    world.publish(&of_one_key(1..=20)).await;
    for cache in [&first, &second] {
        cache.until(20).await;
        assert_eq!(cache.calls(), first_attempts(1..=20));
    }
    assert_eq!(layered.calls().len(), 20);

    // Each instance has all attempts, and then skips the message.
    world.probe.repair();
    world
        .publish(&[Job {
            number: 21,
            key: None,
            steps: vec![Step::Fail],
        }])
        .await;
    for (running, cache) in [(&one, &first), (&other, &second)] {
        let skipped = async || {
            let text = problems(running).concat();
            text.contains("`cache` has skipped 1 message") && text.contains("the socket is closed")
        };
        world.until("a problem in health", skipped).await;
        assert_eq!(cache.calls()[20..], [(21, 1), (21, 2)]);
    }

    // Without a graceful stop.
    drop((one, other));
    world.publish(&of_one_key([22])).await;
    world.until_effects(23).await;
    world.finish(worker, (1..=22).chain([100]), &[]).await;
    for table in ["inbox", "attempt", "dead_letter"] {
        assert_eq!(
            world
                .count(&format!("outbox_{table} WHERE consumer LIKE '%cache%'"))
                .await,
            0,
            "{table}"
        );
    }
    assert_eq!(
        world.count("outbox_queue WHERE name LIKE '%cache%'").await,
        0
    );
    let overview = world.admin().overview().await;
    assert_eq!(overview.consumers.len(), 1, "{:?}", overview.consumers);
    if let Some(nats) = &world.nats {
        eventually("only the worker's durable", DEADLINE, async || {
            let stream = nats.jetstream.get_stream("SHOP").await.unwrap();
            stream.cached_info().state.consumer_count == 1
        })
        .await;
    }
}

async fn each_instance_gets_each_event_of_the_database(database: Database) {
    Box::pin(each_gets_all(Broker::Database, database)).await;
}

async fn each_instance_gets_each_event_of_nats(database: Database) {
    Box::pin(each_gets_all(Broker::JetStream, database)).await;
}

outbox_tests::test_on!(each_instance_gets_each_event_of_the_database: postgres, mariadb, mysql, sqlite);
outbox_tests::test_on!(each_instance_gets_each_event_of_nats: postgres, sqlite);

/// One instance loses its durable. The other one cannot reach NATS at its start, and again later.
#[tokio::test(flavor = "multi_thread")]
async fn an_instance_misses_no_event_of_an_outage_of_nats() {
    let cell = Cell {
        library: Library::SeaOrm,
        broker: Broker::JetStream,
        mode: Mode::Plain,
        database: Database::Sqlite,
    };
    let world = World::open(cell).await;
    let nats = world.nats.as_ref().unwrap();
    world.publish(&of_one_key([100])).await;
    let (one, first) = instance(&world, cache()).await;
    let stream = nats.jetstream.get_stream("SHOP").await.unwrap();
    let durable = futures_util::StreamExt::next(&mut stream.consumer_names()).await;
    let proxy = outbox_tests::Proxy::start(nats.server.nats().url()).await;
    let cut_off = crate::support::shop::connect_to(&proxy.through(nats.server.nats().url())).await;
    proxy.cut().await;
    let second = Cache::default();
    let runtime = world.bus.runtime().without_relay().state(second.clone());
    let other = runtime
        .consumer(cache())
        .broker(cut_off)
        .start()
        .await
        .unwrap();
    let is_reported = async || problems(&other).concat().contains("`cache`");
    eventually("a problem in health", DEADLINE, is_reported).await;

    stream
        .delete_consumer(&durable.unwrap().unwrap())
        .await
        .unwrap();
    world.publish(&of_one_key(1..=2)).await;
    proxy.restore().await;
    second.until(2).await;
    proxy.cut().await;
    world.publish(&of_one_key([3])).await;
    proxy.restore().await;
    for (running, cache) in [(one, first), (other, second)] {
        cache.until(3).await;
        let mut numbers: Vec<_> = cache.calls().into_iter().map(|call| call.0).collect();
        numbers.sort_unstable();
        numbers.dedup();
        assert_eq!(numbers, [1, 2, 3]);
        world.settle(&running).await;
        running.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_instance_that_cannot_read_the_database_says_so_and_continues() {
    let world = World::open(Cell::of(Mode::Plain, Database::Sqlite)).await;
    let (running, cache) = instance(&world, cache()).await;
    world
        .run("ALTER TABLE outbox_stream_message RENAME TO elsewhere")
        .await;
    let is_reported = async || problems(&running).concat().contains("`cache` cannot");
    eventually("a problem in health", DEADLINE, is_reported).await;
    world
        .run("ALTER TABLE elsewhere RENAME TO outbox_stream_message")
        .await;
    world.publish(&of_one_key([1])).await;
    cache.until(1).await;
    running.stop().await.unwrap();
}

#[tokio::test]
async fn a_test_waits_for_the_handlers_of_an_instance() {
    let db = Database::Sqlite.fresh().await;
    let (test, cache) = (
        Test::new(db.connection.clone()).await.unwrap(),
        Cache::default(),
    );
    let consumer = handlers![remember].on_every_instance();
    let runtime = test.bus().runtime().state(cache.clone()).consumer(consumer);
    let running = runtime.start().await.unwrap();
    let tx = test.bus().begin().await.unwrap();
    for job in third_has(4, &Step::Fail) {
        test.bus().publish(&tx, &job).await.unwrap();
    }
    tx.commit().await.unwrap();
    test.settle().await.unwrap();
    let calls = cache.calls();
    let attempts = outbox::HandlerOptions::default().max_attempts;
    assert_eq!(calls.last(), Some(&(3, attempts)));
    assert_eq!(calls[..4], first_attempts(1..=4));
    assert!(
        sentences(&running.health().report())
            .concat()
            .contains("has skipped 1 message")
    );
    assert!(test.dead_letters().await.unwrap().is_empty());
    running.stop().await.unwrap();
}

#[tokio::test]
async fn what_needs_shared_state_is_refused_on_every_instance() {
    let world = World::open(Cell::of(Mode::Plain, Database::Sqlite)).await;
    for (consumer, part) in [
        (cache().ordered(), "`ordered`"),
        (
            cache().messages_per_transaction(2),
            "`messages_per_transaction`",
        ),
        (
            handlers![remember]
                .start_at(StartAt::Beginning)
                .on_every_instance(),
            "`start_at",
        ),
        (
            handlers![work].on_every_instance(),
            "work`, which takes a transaction",
        ),
    ] {
        let runtime = world
            .bus
            .runtime()
            .state(Cache::default())
            .state(Arc::clone(&world.probe));
        let error = runtime
            .consumer(consumer)
            .start()
            .await
            .map(drop)
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("runs on every instance") && error.contains(part),
            "{error}"
        );
    }
}

/// An instance would take the messages of the stream's consumer.
#[tokio::test]
async fn a_work_queue_is_refused_on_every_instance() {
    use async_nats::jetstream::stream::{Config, RetentionPolicy};
    let cell = Cell {
        library: Library::SeaOrm,
        broker: Broker::JetStream,
        mode: Mode::Plain,
        database: Database::Sqlite,
    };
    let world = World::open(cell).await;
    let nats = world.nats.as_ref().unwrap();
    nats.jetstream.delete_stream("SHOP").await.unwrap();
    let queue = Config {
        name: "SHOP".to_owned(),
        subjects: vec!["shop.>".to_owned()],
        retention: RetentionPolicy::WorkQueue,
        ..Config::default()
    };
    nats.jetstream.create_stream(queue).await.unwrap();
    let runtime = world
        .bus
        .runtime()
        .state(Cache::default())
        .consumer(cache());
    let refused = runtime.broker(nats.broker.clone()).start().await;
    let error = outbox_tests::chain(&refused.map(drop).unwrap_err());
    assert!(
        error.contains("runs on every instance, and stream `SHOP` is a work queue"),
        "{error}"
    );
}
