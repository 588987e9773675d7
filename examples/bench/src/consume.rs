//! How fast messages are handled.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use async_nats::jetstream::{AckKind, consumer::pull};
use futures_util::{StreamExt, TryStreamExt, future::try_join_all};
use outbox::{
    Broker, Bus, Consumer, HandlerError, JetStream, Runtime, State, handler, handlers, relay::Relay,
};
use outbox_core::{
    broker::{ConsumerSpec, History, StartAt, SubscribingBroker},
    store::{InboxStore, InboxWriter, MessageKey},
};
use outbox_tests::Database;
use sea_orm::{ConnectionTrait, DatabaseTransaction, TransactionTrait};
use uuid::Uuid;

use crate::{
    Outcome, Plan,
    event::{PLAIN, Placed, Shape},
    growth::snapshot,
    report::{Figure, Report},
    usage::CpuTime,
    world::{STREAM, World},
};

pub(crate) const INSERT: &str = "INSERT INTO effects (number) VALUES (1)";
const LOOK: Duration = Duration::from_millis(5);
/// Messages of a measurement, a message at a time and many at a time.
const FEW: usize = 2_000;

/// Counts what was handled.
#[derive(Debug, Clone, Default)]
pub(crate) struct Handled(Arc<AtomicUsize>);

impl Handled {
    pub(crate) fn add(&self, messages: usize) {
        self.0.fetch_add(messages, Ordering::Relaxed);
    }
}

#[handler(consumer = "nothing")]
pub(crate) async fn nothing(_: Placed, handled: State<Handled>) -> Result<(), HandlerError> {
    handled.add(1);
    Ok(())
}

#[handler(consumer = "insert")]
pub(crate) async fn insert(
    _: Placed,
    tx: &DatabaseTransaction,
    handled: State<Handled>,
) -> Result<(), HandlerError> {
    tx.execute_unprepared(INSERT).await?;
    handled.add(1);
    Ok(())
}

#[handler(consumer = "insert-batches")]
pub(crate) async fn insert_batches(
    placed: Vec<Placed>,
    tx: &DatabaseTransaction,
    handled: State<Handled>,
) -> Result<(), HandlerError> {
    let rows = vec!["(1)"; placed.len()].join(", ");
    tx.execute_unprepared(&format!("INSERT INTO effects (number) VALUES {rows}"))
        .await?;
    handled.add(placed.len());
    Ok(())
}

#[handler(consumer = "insert-batches-singly")]
async fn insert_batches_singly(
    placed: Vec<Placed>,
    tx: &DatabaseTransaction,
    handled: State<Handled>,
) -> Result<(), HandlerError> {
    for _ in &placed {
        tx.execute_unprepared(INSERT).await?;
    }
    handled.add(placed.len());
    Ok(())
}

/// Removes what an earlier measurement has left.
pub(crate) async fn reset(world: &World) -> Outcome {
    for table in [
        "outbox_inbox",
        "outbox_attempt",
        "effects",
        "outbox_queue_claim",
        "outbox_queue_backfill",
    ] {
        world.empty(table).await?;
    }
    for sql in [
        "DELETE FROM outbox_queue_message WHERE queue <> 'shop.absent'",
        "DELETE FROM outbox_queue WHERE name <> 'shop.absent'",
    ] {
        world.db.execute_unprepared(sql).await?;
    }
    if world.database == Database::Postgres {
        world
            .db
            .execute_unprepared("VACUUM outbox_queue_message")
            .await?;
    }
    Ok(())
}

/// Messages a second until all are handled and acknowledged.
pub(crate) async fn ours(world: &World, consumer: Consumer, messages: usize) -> Outcome<f64> {
    reset(world).await?;
    let jetstream = world.jetstream().await;
    let stream = jetstream.get_stream(STREAM).await?;
    let _ = stream
        .delete_consumer(&format!("shop_{}", consumer.name()))
        .await;
    // The broker that has read this consumer before would continue where it was.
    let broker = JetStream::connect(world.nats.nats().url()).await?;
    let runtime = world.bus.runtime().broker(broker);
    handle(world, runtime, consumer, messages).await
}

/// Runs the consumer until it has handled `messages`, and returns how many that were per second.
pub(crate) async fn handle<B: Broker>(
    world: &World,
    runtime: Runtime<B>,
    consumer: Consumer,
    messages: usize,
) -> Outcome<f64> {
    let rate = rate(runtime, consumer, messages).await?;
    let recorded = world.count("outbox_inbox").await?;
    if usize::try_from(recorded)? < messages {
        return Err(format!("{messages} messages were handled, and {recorded} recorded").into());
    }
    Ok(rate)
}

/// The same, without a look into the inbox.
pub(crate) async fn rate<B: Broker>(
    runtime: Runtime<B>,
    consumer: Consumer,
    messages: usize,
) -> Outcome<f64> {
    let handled = Handled::default();
    let runtime = runtime.without_relay().state(handled.clone());
    let began = Instant::now();
    let running = runtime.consumer(consumer).start().await?;
    while handled.0.load(Ordering::Relaxed) < messages {
        tokio::time::sleep(LOOK).await;
    }
    let rate = messages as f64 / began.elapsed().as_secs_f64();
    running.stop().await?;
    Ok(rate)
}

/// The same with the broker in the database, whose log has all messages.
pub(crate) async fn in_database(
    world: &World,
    consumer: Consumer,
    messages: usize,
) -> Outcome<f64> {
    in_database_of(&world.bus, world, consumer, messages).await
}

/// The same through another bus on the world's database.
pub(crate) async fn in_database_of(
    bus: &Bus,
    world: &World,
    consumer: Consumer,
    messages: usize,
) -> Outcome<f64> {
    fill_queue(world, &consumer).await?;
    handle(world, bus.runtime(), consumer, messages).await
}

/// Copies the log into the consumer's queue. Otherwise a measurement would include a backfill.
pub(crate) async fn fill_queue(world: &World, consumer: &Consumer) -> Outcome {
    reset(world).await?;
    let spec = ConsumerSpec {
        name: consumer.name().to_owned(),
        subjects: vec!["bench.placed".to_owned()],
        ack_wait: Duration::from_secs(30),
        start: StartAt::Now,
        order: None,
        history: History::Unknown,
        keys: Default::default(),
    };
    world.bus.broker().subscribe(&spec).await?;
    let (queue, content) = (
        format!("shop.{}", spec.name),
        "message_id, subject, headers, payload, stored_at",
    );
    for sql in [
        format!(
            "INSERT INTO outbox_queue_message (queue, seq, {content}, origin_stream, origin_seq, replays) \
             SELECT name, last_seq + ROW_NUMBER() OVER (ORDER BY seq), {content}, 'database', seq, 0 \
             FROM outbox_stream_message, outbox_queue WHERE name = '{queue}'"
        ),
        format!(
            "UPDATE outbox_queue SET last_seq = last_seq + (SELECT COUNT(*) FROM outbox_stream_message) WHERE name = '{queue}'"
        ),
    ] {
        world.db.execute_unprepared(&sql).await?;
    }
    Ok(())
}

/// Messages a second of pulling and acknowledging alone, each acknowledgement confirmed.
async fn pull_and_ack(world: &World, concurrency: usize, messages: usize) -> Outcome<f64> {
    let stream = world.jetstream().await.get_stream(STREAM).await?;
    let _ = stream.delete_consumer("raw").await;
    let config = pull::Config {
        durable_name: Some("raw".to_owned()),
        max_ack_pending: -1,
        ..pull::Config::default()
    };
    let consumer = stream.create_consumer(config).await?;
    tokio::spawn(async move {
        let began = Instant::now();
        let pulled = consumer
            .stream()
            .max_messages_per_batch(concurrency.max(2))
            .messages()
            .await?;
        pulled
            .take(messages)
            .map_err(|error| Box::new(error) as Box<dyn std::error::Error + Send + Sync>)
            .try_for_each_concurrent(concurrency, |message| async move {
                message.double_ack_with(AckKind::Ack).await
            })
            .await?;
        Outcome::Ok(messages as f64 / began.elapsed().as_secs_f64())
    })
    .await?
}

/// Transactions a second with the handler's insert, and before it a row in the inbox if `recorded`: what
/// an inbox that is written by hand reaches without a broker.
async fn bare(world: &World, concurrency: usize, messages: usize, recorded: bool) -> Outcome<f64> {
    world.empty("outbox_inbox").await?;
    by_workers(concurrency, messages, |messages| {
        let (db, bus) = (world.db.clone(), world.bus.clone());
        async move {
            for _ in 0..messages {
                let tx = db.begin().await?;
                if recorded {
                    bus.store()
                        .record(
                            &tx,
                            &InboxWriter::new("by hand"),
                            &[MessageKey::new(Uuid::now_v7(), "bench", "bench", b"{}")],
                        )
                        .await?;
                }
                tx.execute_unprepared(INSERT).await?;
                tx.commit().await?;
            }
            Ok(())
        }
    })
    .await
}

/// Messages a second of up to ten workers, as many as there are connections. Each does its part of the messages.
async fn by_workers<W>(
    concurrency: usize,
    messages: usize,
    work: impl Fn(usize) -> W,
) -> Outcome<f64>
where
    W: Future<Output = Outcome> + Send + 'static,
{
    let workers = concurrency.min(10);
    let each = messages / workers;
    let began = Instant::now();
    // Each worker is a task, as each handler is.
    let working = (0..workers).map(|_| tokio::spawn(work(each)));
    for done in try_join_all(working).await? {
        done?;
    }
    Ok((each * workers) as f64 / began.elapsed().as_secs_f64())
}

/// Fills the stream with `rows` messages.
pub(crate) async fn fill(world: &World, rows: usize, shape: Shape) -> Outcome {
    world.fill(rows, shape).await?;
    let relay = Relay::new(world.bus.clone(), world.broker.clone());
    while world.exists("SELECT 1 FROM outbox_event LIMIT 1").await? {
        relay.dispatch_batch().await?;
    }
    Ok(())
}

/// Nothing but handlers with one insert, for a profiler, and what they are compared with.
pub(crate) async fn alone(world: &World, plan: &Plan) -> Outcome {
    fill(world, plan.rows, PLAIN).await?;
    for concurrency in [1, 16] {
        for _ in 0..plan.rounds {
            let before = CpuTime::now();
            let rate = bare(world, concurrency, plan.rows, false).await?;
            let cpu = CpuTime::now().each(&before, plan.rows);
            println!(
                "{concurrency} at once, transaction alone: {rate:.0}/s, us of own, database, broker: {cpu:.1?}"
            );
            println!("handlers begin, {concurrency} at once");
            let consumer = handlers![insert].concurrency(u32::try_from(concurrency)?);
            let before = CpuTime::now();
            let rate = ours(world, consumer, plan.rows).await?;
            let cpu = CpuTime::now().each(&before, plan.rows);
            println!("{rate:.0}/s, us of own, database, broker: {cpu:.1?}");
        }
    }
    Ok(())
}

/// The rows of other consumers must not slow a consumer down.
pub(crate) async fn beside(world: &World, plan: &Plan, report: &mut Report) -> Outcome {
    fill_log(world, plan.rows, PLAIN).await?;
    let run = async || in_database(world, handlers![insert].concurrency(16), plan.rows).await;
    let message = |consumer, rows| {
        format!(
            "INSERT INTO outbox_queue_message (queue, seq, message_id, subject, headers, payload, origin_stream, origin_seq, stored_at, replays) \
             SELECT 'shop.{consumer}', n, gen_random_uuid(), 'bench', '', repeat('x', 200)::bytea, 'database', n, now(), 0 \
             FROM generate_series(1, {rows}) AS n"
        )
    };
    let absent = [
        "INSERT INTO outbox_queue (name, service, consumer, subjects, state, last_seq, delivered_seq, low_seq, low_due_at) \
         VALUES ('shop.absent', 'shop', 'absent', 'none', 'live', 1000000, 0, 1, 'epoch')",
        &message("absent", 1_000_000),
    ];
    let (mut alone, mut waiting, mut dead) = (vec![], vec![], vec![]);
    for _ in 0..plan.rounds {
        alone.push(run().await?);
        for sql in absent {
            world.db.execute_unprepared(sql).await?;
        }
        // Otherwise the server is still busy with the new rows.
        for sql in ["VACUUM ANALYZE outbox_queue_message", "CHECKPOINT"] {
            world.db.execute_unprepared(sql).await?;
        }
        waiting.push(run().await?);
        for table in [
            "outbox_queue WHERE name",
            "outbox_queue_message WHERE queue",
        ] {
            let sql = format!("DELETE FROM {table} = 'shop.absent'");
            world.db.execute_unprepared(&sql).await?;
        }
        let old = snapshot(world).await?;
        for sql in [
            &message("insert", 300_000),
            "DELETE FROM outbox_queue_message WHERE queue = 'shop.insert'",
        ] {
            world.db.execute_unprepared(sql).await?;
        }
        world.db.execute_unprepared("CHECKPOINT").await?;
        dead.push(run().await?);
        old.rollback().await?;
        world
            .db
            .execute_unprepared("VACUUM outbox_queue_message")
            .await?;
    }
    let figure = |name: &str| {
        Figure::new(
            world.name(),
            "queue in the database, 16 at once",
            name,
            "/s",
        )
    };
    let waiting = figure("beside a million messages of another consumer").of(waiting);
    report.add(waiting.against("alone", &alone));
    let dead = figure("behind 300,000 deleted messages that an old snapshot sees").of(dead);
    report.add(dead.against("alone", &alone));
    Ok(())
}

/// Fills the log of the broker in the database with `rows` messages.
pub(crate) async fn fill_log(world: &World, rows: usize, shape: Shape) -> Outcome {
    world.fill(rows, shape).await?;
    let relay = Relay::new(world.bus.clone(), world.bus.broker());
    while world.exists("SELECT 1 FROM outbox_event LIMIT 1").await? {
        relay.dispatch_batch().await?;
    }
    Ok(())
}

pub(crate) async fn measure(world: &World, plan: &Plan, report: &mut Report) -> Outcome {
    fill_log(world, plan.rows, PLAIN).await?;
    fill(world, plan.rows, PLAIN).await?;
    for concurrency in [1_u32, 16, 64] {
        let messages = plan.rows.min(if concurrency == 1 { FEW } else { 4 * FEW });
        let many = concurrency as usize;
        let (mut raw, mut alone, mut recorded) = (vec![], vec![], vec![]);
        let (mut noop, mut one, mut sharing) = (vec![], vec![], vec![]);
        let (mut queued, mut queued_sharing) = (vec![], vec![]);
        let (mut batches, mut singly) = (vec![], vec![]);
        let mut cpu = [vec![], vec![], vec![]];
        for _ in 0..plan.rounds {
            raw.push(pull_and_ack(world, many, messages).await?);
            alone.push(bare(world, many, messages, false).await?);
            recorded.push(bare(world, many, messages, true).await?);
            let consumer = handlers![nothing].concurrency(concurrency);
            noop.push(ours(world, consumer, messages).await?);
            let consumer = handlers![insert].concurrency(concurrency);
            let before = CpuTime::now();
            one.push(ours(world, consumer, messages).await?);
            for (all, one) in cpu.iter_mut().zip(CpuTime::now().each(&before, messages)) {
                all.push(one);
            }
            let consumer = handlers![insert].concurrency(concurrency);
            let consumer = consumer.messages_per_transaction(32);
            sharing.push(ours(world, consumer, plan.rows).await?);
            let consumer = handlers![insert].concurrency(concurrency);
            queued.push(in_database(world, consumer, messages).await?);
            let consumer = handlers![insert].concurrency(concurrency);
            let consumer = consumer.messages_per_transaction(32);
            queued_sharing.push(in_database(world, consumer, plan.rows).await?);
            if concurrency == 16 {
                let consumer = handlers![insert_batches];
                batches.push(ours(world, consumer, plan.rows).await?);
                let consumer = handlers![insert_batches_singly];
                singly.push(ours(world, consumer, plan.rows).await?);
            }
        }
        let scenario = format!("consume, {concurrency} at once");
        let figure = |name: &str| Figure::new(world.name(), &scenario, name, "/s");
        report.add(figure("pull and acknowledge alone").of(raw.clone()));
        report.add(figure("one transaction with one insert alone").of(alone.clone()));
        let by_hand = figure("one transaction with an inbox row and one insert, no broker");
        report.add(by_hand.of(recorded.clone()).against("transaction", &alone));
        let noop = figure("no-op handler, inbox").of(noop);
        report.add(noop.against("transaction", &alone).against("pull", &raw));
        let inserting = figure("handler with one insert, inbox").of(one.clone());
        report.add(
            inserting
                .against("transaction", &alone)
                .against("transaction with an inbox row", &recorded)
                .against("pull", &raw),
        );
        let sharing = figure("the same, 32 messages per transaction").of(sharing);
        report.add(
            sharing
                .against("transaction", &alone)
                .against("single handler", &one),
        );
        let queued = figure("handler with one insert, broker in the database").of(queued);
        report.add(
            queued
                .against("transaction", &alone)
                .against("single handler", &one),
        );
        let queued = figure("the same, 32 messages per transaction, broker in the database");
        report.add(queued.of(queued_sharing).against("transaction", &alone));
        for (name, values) in ["own", "database", "broker"].into_iter().zip(cpu) {
            let name = format!("handler with one insert: CPU, {name}");
            report.add(Figure::new(world.name(), &scenario, &name, "us").of(values));
        }
        if concurrency == 16 {
            let together = figure("batches of 100, one insert a batch").of(batches);
            report.add(
                together
                    .against("single handler", &one)
                    .against("pull", &raw),
            );
            let singly = figure("batches of 100, one insert a message").of(singly);
            report.add(singly.against("single handler", &one).against("pull", &raw));
        }
    }
    Ok(())
}
