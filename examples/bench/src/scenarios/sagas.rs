//! The rate of saga steps: a saga publishes a request, another service replies, and the saga takes the reply.
//!
//! The limit is the same traffic without a saga. Buses with separate pools stand for the two processes.

use std::time::{Duration, Instant};

use outbox::{
    Bus, Consumer, Context, HandlerError, IntegrationEvent, Running, Runtime, State, handler,
    handlers,
    saga::{NewSaga, Saga, SagaState},
};
use outbox_tests::{Database, connect};
use sea_orm::DatabaseTransaction;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::{
    handling::Handled,
    plan::Plan,
    report::{Report, median, number, ratios, spread, whole},
    traffic::driver::Outcome,
    world::World,
};

/// The longest time for the steps that begin together, and for the handler that publishes a batch.
const TIMEOUT: Duration = Duration::from_mins(10);
/// A batch with more steps takes so long that it is measured only in the first round.
const MAX_REPEATED_STEPS: usize = 1000;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "bench.batches.ordered", key = batch)]
struct Ordered {
    batch: u64,
    steps: usize,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "bench.batches.work", key = batch, reply = Worked)]
struct Work {
    batch: u64,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "bench.batches.worked", key = batch)]
struct Worked {
    batch: u64,
}

#[derive(Serialize, Deserialize, SagaState)]
#[saga(name = "batch")]
struct Batch {
    steps: usize,
    missing: usize,
}

#[handler(consumer = "batches", timeout = TIMEOUT)]
async fn fork(
    order: Ordered,
    batch: NewSaga<Batch>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    let _open = batch.start(Batch {
        steps: order.steps,
        missing: order.steps,
    });
    ask(&order, tx, &cx).await
}

/// The steps count at the saga's end, so a saga that loses a reply has no result.
#[handler(consumer = "batches")]
async fn join(
    _: Worked,
    mut batch: Saga<Batch>,
    handled: State<Handled>,
) -> Result<(), HandlerError> {
    batch.missing -= 1;
    if batch.missing == 0 {
        batch.complete();
        handled.add(batch.steps);
    }
    Ok(())
}

#[handler(consumer = "batches")]
async fn fork_without_saga(
    order: Ordered,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    ask(&order, tx, &cx).await
}

#[handler(consumer = "batches")]
async fn join_without_saga(
    _: Worked,
    _tx: &DatabaseTransaction,
    handled: State<Handled>,
) -> Result<(), HandlerError> {
    handled.add(1);
    Ok(())
}

#[handler(consumer = "work")]
async fn work(request: Work) -> Result<Worked, HandlerError> {
    Ok(Worked {
        batch: request.batch,
    })
}

async fn ask(order: &Ordered, tx: &DatabaseTransaction, cx: &Context) -> Result<(), HandlerError> {
    for _ in 0..order.steps {
        cx.publish(tx, &Work { batch: order.batch }).await?;
    }
    Ok(())
}

#[derive(Clone, Copy)]
enum Route {
    Database,
    JetStream,
}

const ROUTES: [(&str, Route); 2] = [
    ("the database", Route::Database),
    ("JetStream", Route::JetStream),
];

struct Case {
    name: &'static str,
    consumer: fn() -> Consumer,
    /// The batches that begin together.
    batches: usize,
    /// The steps of each batch.
    steps: usize,
    /// How often the batches run, one time after the other.
    repetitions: usize,
}

/// The first case is the limit.
const CASES: [Case; 4] = [
    Case {
        name: "requests and replies without a saga",
        consumer: || handlers![fork_without_saga, join_without_saga],
        batches: 600,
        steps: 3,
        repetitions: 1,
    },
    Case {
        name: "600 sagas with 3 steps each",
        consumer: || handlers![fork, join],
        batches: 600,
        steps: 3,
        repetitions: 1,
    },
    Case {
        name: "one saga with 100 steps",
        consumer: || handlers![fork, join],
        batches: 1,
        steps: 100,
        repetitions: 10,
    },
    Case {
        name: "one saga with 10,000 steps",
        consumer: || handlers![fork, join],
        batches: 1,
        steps: 10_000,
        repetitions: 1,
    },
];

impl Case {
    const fn total_steps(&self) -> usize {
        self.batches * self.steps * self.repetitions
    }
}

pub(crate) async fn measure(plan: &Plan, report: &mut Report) -> Outcome {
    for (broker, route) in ROUTES {
        let [limit, others @ ..] = &CASES;
        let is_included = |case: &&Case| plan.includes(&format!("{broker} {}", case.name));
        let mut cases = Vec::from_iter(others.iter().filter(is_included));
        if cases.is_empty() {
            continue;
        }
        cases.insert(0, limit);
        let mut rates = vec![Vec::new(); cases.len()];
        for round in 0..plan.rounds {
            for (case, rates) in cases.iter().zip(&mut rates) {
                if round == 0 || case.steps <= MAX_REPEATED_STEPS {
                    // New servers keep the rows and subscriptions of one case from slowing down the next one.
                    let world = World::start(Database::Postgres).await?;
                    report.servers.extend(world.versions().await?);
                    rates.push(rate(&world, route, case).await?);
                }
            }
        }
        for (case, own) in cases.iter().zip(&rates) {
            let cells = [
                ("broker", broker.to_owned()),
                ("case", case.name.to_owned()),
                ("steps", whole(case.total_steps() as f64)),
                ("steps per second", number(median(own))),
                ("relative to no saga", spread(&ratios(own, &rates[0]))),
            ];
            report.row("sagas", &cells);
        }
    }
    Ok(())
}

async fn start(runtime: Runtime, world: &World, route: Route) -> Outcome<Running> {
    let runtime = match route {
        Route::JetStream => runtime.broker(world.broker.clone()),
        Route::Database => runtime,
    };
    Ok(runtime.start().await?)
}

/// Steps per second, from the publishing of the first start to the last reply.
async fn rate(world: &World, route: Route, case: &Case) -> Outcome<f64> {
    let mut client = Client {
        bus: &world.bus,
        handled: Handled::default(),
        batches: 0,
        steps: 0,
    };
    let asking = world.bus.runtime().state(client.handled.clone());
    let asking = start(asking.consumer((case.consumer)()), world, route).await?;
    let answering = Bus::new("workshop", connect(&world.url, 5).await?).runtime();
    let answering = start(answering.consumer(handlers![work]), world, route).await?;
    // These steps wait for the subscriptions, and open the connections.
    client.run(20, 3).await?;

    let began = Instant::now();
    for _ in 0..case.repetitions {
        client.run(case.batches, case.steps).await?;
    }
    let rate = case.total_steps() as f64 / began.elapsed().as_secs_f64();
    answering.stop().await?;
    asking.stop().await?;
    Ok(rate)
}

/// Orders batches, and counts what it has ordered.
struct Client<'a> {
    bus: &'a Bus,
    handled: Handled,
    batches: u64,
    steps: usize,
}

impl Client<'_> {
    /// Orders the batches in one transaction, and waits for all their replies.
    async fn run(&mut self, batches: usize, steps: usize) -> Outcome {
        let keys = (self.batches..).take(batches);
        let orders = Vec::from_iter(keys.map(|batch| Ordered { batch, steps }));
        let tx = self.bus.begin().await?;
        self.bus.publish_all(&tx, &orders).await?;
        tx.commit().await?;
        self.batches += u64::try_from(batches)?;
        self.steps += batches * steps;
        Ok(timeout(TIMEOUT, self.handled.wait_for(self.steps)).await?)
    }
}
