//! Handlers that insert one row, and how their speed is measured.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use outbox::{
    Broker, Consumer, HandlerError, IntegrationEvent, JetStream, Runtime, State, handler,
    relay::Relay,
};
use outbox_core::{
    broker::{ConsumerSpec, History, RecordedStart, StartAt},
    store::QueueStore,
};
use outbox_tests::Database;
use sea_orm::{ConnectionTrait, DatabaseTransaction};

use crate::{
    event::Placed,
    traffic::driver::{EFFECT, Outcome},
    world::{STREAM, World, execute},
};

const POLL: Duration = Duration::from_millis(5);

/// Counts the handled messages.
#[derive(Debug, Clone, Default)]
pub(crate) struct Handled(Arc<AtomicUsize>);

impl Handled {
    pub(crate) fn add(&self, messages: usize) {
        self.0.fetch_add(messages, Ordering::Relaxed);
    }

    fn count(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// Waits until `messages` are handled.
    pub(crate) async fn wait_for(&self, messages: usize) {
        while self.count() < messages {
            tokio::time::sleep(POLL).await;
        }
    }

    /// Messages per second, from the first message until `messages` are handled.
    async fn rate(&self, messages: usize) -> f64 {
        while self.count() == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let (first, began) = (self.count(), Instant::now());
        self.wait_for(messages).await;
        (self.count() - first) as f64 / began.elapsed().as_secs_f64()
    }
}

#[handler(consumer = "insert")]
pub(crate) async fn insert(
    _: Placed,
    tx: &DatabaseTransaction,
    handled: State<Handled>,
) -> Result<(), HandlerError> {
    execute(tx, EFFECT).await?;
    handled.add(1);
    Ok(())
}

#[handler(consumer = "insert")]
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

/// Removes the rows of an earlier measurement. With its recorded position, a consumer would continue there.
async fn reset(world: &World) -> Outcome {
    for table in [
        "outbox_consumer",
        "outbox_service",
        "outbox_loss",
        "outbox_inbox",
        "outbox_attempt",
        "effects",
        "outbox_queue_claim",
    ] {
        world.empty(table).await?;
    }
    for sql in [
        "DELETE FROM outbox_queue_message",
        "DELETE FROM outbox_queue",
    ] {
        world.db.execute_unprepared(sql).await?;
    }
    Ok(())
}

/// Messages per second from JetStream.
pub(crate) async fn in_jetstream(
    world: &World,
    consumer: Consumer,
    messages: usize,
) -> Outcome<f64> {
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
async fn handle(
    world: &World,
    runtime: Runtime,
    consumer: Consumer,
    messages: usize,
) -> Outcome<f64> {
    let handled = Handled::default();
    let starting = runtime
        .without_relay()
        .state(handled.clone())
        .consumer(consumer)
        .start();
    let (running, rate) = tokio::try_join!(starting, async { Ok(handled.rate(messages).await) })?;
    running.stop().await?;
    let recorded = world.count("outbox_inbox").await?;
    if usize::try_from(recorded)? < messages {
        return Err(format!("{messages} messages were handled, and {recorded} recorded").into());
    }
    Ok(rate)
}

/// The same with the broker in the database, whose stream has all messages.
pub(crate) async fn in_database(
    world: &World,
    consumer: Consumer,
    messages: usize,
) -> Outcome<f64> {
    // More than are measured, as in JetStream. A consumer fetches fewer messages at once from a short queue.
    let waiting =
        usize::try_from(world.count("outbox_stream_message").await?)?.min(messages + 2000);
    fill_queue(world, &consumer, Placed::SUBJECT, waiting).await?;
    handle(world, world.bus.runtime(), consumer, messages).await
}

/// Copies messages of the log into the consumer's queue. Otherwise a measurement would include a backfill.
pub(crate) async fn fill_queue(
    world: &World,
    consumer: &Consumer,
    subject: &str,
    messages: usize,
) -> Outcome {
    reset(world).await?;
    let spec = ConsumerSpec {
        name: consumer.name().to_owned(),
        subjects: vec![subject.to_owned()],
        ack_wait: Duration::from_secs(30),
        start: StartAt::Now,
        order: None,
        history: History::Unknown,
        recorded: RecordedStart::default(),
        keys: Default::default(),
        sagas: Default::default(),
        limits: Default::default(),
    };
    world
        .bus
        .store()
        .subscribe(&world.bus.broker(), &spec)
        .await?;
    let (queue, content) = (
        format!("shop.{}", spec.name),
        "message_id, subject, headers, payload, stored_at",
    );
    for sql in [
        format!(
            "INSERT INTO outbox_queue_message (queue, seq, {content}, origin_stream, origin_seq) \
             SELECT name, last_seq + ROW_NUMBER() OVER (ORDER BY seq), {content}, 'database', seq \
             FROM outbox_stream_message, outbox_queue WHERE name = '{queue}' ORDER BY seq LIMIT {messages}"
        ),
        format!("UPDATE outbox_queue SET last_seq = last_seq + {messages} WHERE name = '{queue}'"),
    ] {
        world.db.execute_unprepared(&sql).await?;
    }
    if world.database == Database::Postgres {
        // As autovacuum would have done for a table that is in use.
        let sql = "VACUUM ANALYZE outbox_queue_message";
        world.db.execute_unprepared(sql).await?;
    }
    Ok(())
}

/// Fills the broker's stream with `rows` messages that have 1,000 ordering keys.
pub(crate) async fn fill(world: &World, broker: Broker, rows: usize) -> Outcome {
    world.fill(rows, 1000).await?;
    relay_all(world, broker).await
}

/// Moves all events of the outbox into the broker's stream.
pub(crate) async fn relay_all(world: &World, broker: Broker) -> Outcome {
    let relay = Relay::new(world.bus.clone(), broker);
    while world.exists("SELECT 1 FROM outbox_event LIMIT 1").await? {
        relay.dispatch_batch().await?;
    }
    Ok(())
}
