//! An operator's actions on many messages. Each is compared with plain handling in the same run.

use std::time::{Duration, Instant};

use outbox::{
    Broker, Consumer, HandlerError, State,
    admin::{Action, Admin, MessageFilter, MessageRef},
    handler, handlers,
};
use outbox_tests::{Database, eventually};
use sea_orm::DatabaseTransaction;

use crate::{
    event::{Placed, publish_many},
    handling::{Handled, relay_all},
    plan::Plan,
    report::{Report, median, number, whole},
    traffic::driver::{EFFECT, Outcome},
    world::{World, execute},
};

/// The largest backlog follows the option `--seconds`.
const MESSAGES_PER_30_SECONDS: u64 = 100_000;
const SMALL: usize = 100;
const TIMEOUT: Duration = Duration::from_mins(10);

#[handler(consumer = "work")]
async fn insert(
    _: Placed,
    tx: &DatabaseTransaction,
    handled: State<Handled>,
) -> Result<(), HandlerError> {
    execute(tx, EFFECT).await?;
    handled.add(1);
    Ok(())
}

#[handler(consumer = "work")]
async fn reject(_: Placed, handled: State<Handled>) -> Result<(), HandlerError> {
    handled.add(1);
    Err(HandlerError::reject("not yet"))
}

/// New servers, with a backlog for the consumer `work`.
struct Prepared {
    world: World,
    broker: Broker,
}

impl Prepared {
    async fn open(broker: fn(&World) -> Broker, messages: usize) -> Outcome<Self> {
        let world = World::start(Database::Postgres).await?;
        world.purge().await?;
        let prepared = Self {
            broker: broker(&world),
            world,
        };
        prepared.run(handlers![insert], 0, async || Ok(())).await?;
        publish_many(&prepared.world.bus, messages, 0).await?;
        relay_all(&prepared.world, prepared.broker.clone()).await?;
        execute(&prepared.world.db, "ANALYZE").await?;
        Ok(prepared)
    }

    fn admin(&self) -> Admin {
        self.world.bus.admin().broker(self.broker.clone())
    }

    /// Starts `consumer`, and returns the time for `action` and for so many `calls`.
    async fn run(
        &self,
        consumer: Consumer,
        calls: usize,
        action: impl AsyncFnOnce() -> Outcome,
    ) -> Outcome<Duration> {
        let handled = Handled::default();
        let runtime = self
            .world
            .bus
            .runtime()
            .broker(self.broker.clone())
            .state(handled.clone());
        let running = runtime.consumer(consumer).start().await?;
        let began = Instant::now();
        action().await?;
        tokio::time::timeout(TIMEOUT, handled.wait_for(calls)).await?;
        let time = began.elapsed();
        running.stop().await?;
        Ok(time)
    }

    async fn apply(&self, action: Action, expected: usize) -> Outcome {
        let changed = self.admin().run(action, "bench", "").await?.changed.len();
        (changed == expected)
            .ok_or_else(|| format!("{changed} of {expected} messages were changed").into())
    }
}

fn in_database(world: &World) -> Broker {
    world.bus.broker()
}

fn in_jetstream(world: &World) -> Broker {
    Broker::new(world.broker.clone())
}

pub(crate) async fn measure(plan: &Plan, report: &mut Report) -> Outcome {
    let many = usize::try_from(plan.length.as_secs() * MESSAGES_PER_30_SECONDS / 30)?;
    report
        .servers
        .extend(World::start(Database::Postgres).await?.versions().await?);
    let mut row =
        |case: &str, messages: usize, time: Duration, (compared, other): (&str, Duration)| {
            let cells = [
                ("case", case.to_owned()),
                ("messages", whole(messages as f64)),
                ("time", format!("{time:.2?}")),
                ("relative time", number(time.div_duration_f64(other))),
                ("compared with", compared.to_owned()),
            ];
            report.row("operations", &cells);
        };
    let plain = async |messages| {
        let prepared = Prepared::open(in_database, messages).await?;
        prepared
            .run(handlers![insert], messages, async || Ok(()))
            .await
    };
    if plan.includes("cancel all") {
        let handling = plain(many).await?;
        row(
            "cancel all, and drop them",
            many,
            cancel_all(many).await?,
            ("handling them", handling),
        );
    }
    if plan.includes("replay") {
        let handling = plain(many / 10).await?;
        row(
            "replay without a rate",
            many / 10,
            replay(many / 10).await?,
            ("handling them", handling),
        );
    }
    if plan.includes("cancel one") {
        let small = ("the same among 100", cancel_one(SMALL).await?);
        row(
            "cancel one id in JetStream",
            many,
            cancel_one(many).await?,
            small,
        );
    }
    Ok(())
}

/// The time ends when the consumer has handled a message that was published after the cancelled ones.
async fn cancel_all(messages: usize) -> Outcome<Duration> {
    let prepared = Prepared::open(in_database, messages).await?;
    let began = Instant::now();
    prepared
        .apply(Action::Cancel(MessageFilter::default().into()), messages)
        .await?;
    let cancelling = began.elapsed();
    let publish = async || publish_many(&prepared.world.bus, 1, 0).await;
    Ok(cancelling + prepared.run(handlers![insert], 1, publish).await?)
}

async fn replay(messages: usize) -> Outcome<Duration> {
    let prepared = Prepared::open(in_database, messages).await?;
    let all_dead = async || {
        let count = async || {
            prepared
                .world
                .count("outbox_dead_letter")
                .await
                .is_ok_and(|count| count == messages as i64)
        };
        eventually("the dead letters", TIMEOUT, count).await;
        Ok(())
    };
    prepared.run(handlers![reject], messages, all_dead).await?;
    execute(&prepared.world.db, "ANALYZE").await?;
    let replay = async || {
        prepared
            .apply(Action::Replay(MessageFilter::default().into()), messages)
            .await
    };
    prepared.run(handlers![insert], messages, replay).await
}

/// Returns the median time for five messages, which are spread over the backlog.
async fn cancel_one(messages: usize) -> Outcome<Duration> {
    let prepared = Prepared::open(in_jetstream, messages).await?;
    let stream = prepared
        .world
        .jetstream()
        .await
        .get_stream(crate::world::STREAM)
        .await?;
    let mut times = Vec::new();
    for sequence in [3, 7, 11, 17, 23].map(|part| part * messages as u64 / 23) {
        let stored = stream.get_raw_message(sequence).await?;
        let id = stored
            .headers
            .get("ce-id")
            .ok_or("a message has no id")?
            .as_str()
            .parse()?;
        let began = Instant::now();
        prepared
            .apply(
                Action::Cancel(MessageRef::Message { consumer: None, id }.into()),
                1,
            )
            .await?;
        times.push(began.elapsed().as_secs_f64());
    }
    Ok(Duration::from_secs_f64(median(&times)))
}
