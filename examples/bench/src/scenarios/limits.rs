//! The speed of consumers whose limits are never reached, relative to an ordered consumer.

use std::time::{Duration, Instant};

use outbox::{Consumer, HandlerError, IntegrationEvent, Replace, State, handler, handlers};
use outbox_tests::Database;
use sea_orm::DatabaseTransaction;
use serde::{Deserialize, Serialize};

use crate::{
    handling::{Handled, fill_queue, relay_all},
    plan::Plan,
    report::{Report, median, number, ratios, spread, whole},
    traffic::driver::{BODY, EFFECT, Outcome},
    world::{World, execute},
};

const KEYS: usize = 1000;
const TENANTS: usize = 100;
/// A consumer that needs longer for its backlog has lost messages, or is stuck.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A name, and the function that sets the consumer's option.
type Variant = (&'static str, fn(Consumer) -> Consumer);

/// The first variant is the reference. A prefetched message takes a slot, so the global limit is far above the
/// concurrency. A limit above 8 per tenant would raise the default concurrency.
const VARIANTS: [Variant; 5] = [
    ("`ordered()`", Consumer::ordered),
    ("`global_concurrency(1000)`", |consumer| {
        consumer.global_concurrency(1000)
    }),
    ("`concurrency_per_key(4)`", |consumer| {
        consumer.concurrency_per_key(4)
    }),
    ("`concurrency_per_tenant(8)`", |consumer| {
        consumer.concurrency_per_tenant(8)
    }),
    ("`latest_per_key(..)`", |consumer| {
        consumer.latest_per_key(Replace::AnyPayload)
    }),
];
const REPLACING: &str = "`latest_per_key(..)`, with replaced messages";

/// Jobs with different values of `batch` have different subjects, so they do not replace each other.
#[derive(Debug, Clone, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "bench.job.{tenant}.{batch}", key = key)]
struct Job {
    tenant: String,
    batch: String,
    key: String,
    body: String,
}

#[handler(consumer = "jobs")]
async fn run_job(
    _: Job,
    tx: &DatabaseTransaction,
    handled: State<Handled>,
) -> Result<(), HandlerError> {
    execute(tx, EFFECT).await?;
    handled.add(1);
    Ok(())
}

/// The messages that wait for a consumer. All keys have the same number of messages.
#[derive(Debug, Clone, Copy)]
struct Backlog {
    messages_per_key: usize,
    subjects_per_key: usize,
}

impl Backlog {
    const fn messages(self) -> usize {
        KEYS * self.messages_per_key
    }

    /// Returns how often the handler must run, which is once per key and subject.
    const fn calls(self) -> usize {
        KEYS * self.subjects_per_key
    }

    /// Replaces the messages of the stream with this backlog. The keys take turns, and so do the tenants.
    async fn publish(self, world: &World) -> Outcome {
        world.empty("outbox_stream_message").await?;
        for round in 0..self.messages_per_key {
            let jobs = (0..KEYS).map(|key| Job {
                tenant: format!("tenant-{}", key % TENANTS),
                batch: format!("batch-{}", round % self.subjects_per_key),
                key: format!("key-{key}"),
                body: "x".repeat(BODY),
            });
            let tx = world.bus.begin().await?;
            world.bus.publish_all(&tx, &Vec::from_iter(jobs)).await?;
            tx.commit().await?;
        }
        relay_all(world, world.bus.broker()).await
    }

    /// Returns the messages per second with which `consumer` empties a queue that has this backlog.
    ///
    /// The time includes the runtime's start, because a consumer with a key limit reads ahead before its first call.
    async fn drain(self, world: &World, consumer: Consumer) -> Outcome<f64> {
        fill_queue(world, &consumer, Job::SUBJECT, self.messages()).await?;
        world.vacuum().await?;
        let handled = Handled::default();
        let runtime = world.bus.runtime().without_relay().state(handled.clone());
        let began = Instant::now();
        let running = runtime.consumer(consumer).start().await?;
        let waited = tokio::time::timeout(TIMEOUT, handled.wait_for(self.calls())).await;
        let rate = self.messages() as f64 / began.elapsed().as_secs_f64();
        running.stop().await?;
        for (table, expected) in [("effects", self.calls()), ("outbox_inbox", self.messages())] {
            let rows = usize::try_from(world.count(table).await?)?;
            if rows != expected {
                return Err(format!("`{table}` has {rows} rows instead of {expected}").into());
            }
        }
        waited?;
        Ok(rate)
    }

    fn add_row(self, report: &mut Report, consumer: &str, rates: &[f64], relative: String) {
        report.row(
            "limits",
            &[
                ("consumer", consumer.to_owned()),
                ("messages", whole(self.messages() as f64)),
                ("effects", whole(self.calls() as f64)),
                ("messages per second", number(median(rates))),
                ("relative to ordered", relative),
            ],
        );
    }
}

pub(crate) async fn measure(plan: &Plan, report: &mut Report) -> Outcome {
    let world = World::start(Database::Postgres).await?;
    report
        .servers
        .extend(world.versions().await?.into_iter().take(1));
    let messages_per_key = usize::try_from(plan.length.as_secs() / 3)?.max(1);
    let distinct = Backlog {
        messages_per_key,
        subjects_per_key: messages_per_key,
    };
    compare(&world, distinct, plan, report).await?;
    if plan.includes(REPLACING) {
        let replacing = Backlog {
            messages_per_key,
            subjects_per_key: 1,
        };
        replacing.publish(&world).await?;
        let mut rates = Vec::new();
        for _ in 0..plan.close_rounds {
            let consumer = handlers![run_job].latest_per_key(Replace::AnyPayload);
            rates.push(replacing.drain(&world, consumer).await?);
        }
        replacing.add_row(report, REPLACING, &rates, "not comparable".to_owned());
    }
    Ok(())
}

/// Measures each variant once per round, with the same backlog. The reference runs even if `--only` does not name it.
async fn compare(world: &World, backlog: Backlog, plan: &Plan, report: &mut Report) -> Outcome {
    backlog.publish(world).await?;
    let [reference, others @ ..] = VARIANTS;
    let mut variants = vec![reference];
    variants.extend(others.into_iter().filter(|(name, _)| plan.includes(name)));
    let mut rates = vec![Vec::new(); variants.len()];
    for round in 0..plan.close_rounds {
        // Each round begins with another variant, so that no variant always has the same position.
        for position in 0..variants.len() {
            let index = (round + position) % variants.len();
            let (_, set_option) = variants[index];
            let consumer = set_option(handlers![run_job]);
            rates[index].push(backlog.drain(world, consumer).await?);
        }
    }
    for ((name, _), own) in variants.into_iter().zip(&rates) {
        backlog.add_row(report, name, own, spread(&ratios(own, &rates[0])));
    }
    Ok(())
}
