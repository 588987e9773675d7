//! A backlog with one key, under each rule that runs one of its messages at a time.

use std::time::{Duration, Instant};

use outbox::{
    Consumer, HandlerError, Running, State, handler, handlers,
    saga::{SagaEntry, SagaState},
};
use outbox_tests::Database;
use sea_orm::DatabaseTransaction;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::{
    event::{Placed, publish_many},
    handling::{Handled, insert},
    plan::Plan,
    report::Report,
    traffic::{
        driver::Outcome,
        turns::{self, RUNS, TurnRates},
    },
    world::World,
};

/// The messages of one turn.
const TURN: usize = 500;
const TIMEOUT: Duration = Duration::from_mins(1);

struct Case {
    name: &'static str,
    consumer: fn() -> Consumer,
}

/// The others are compared with the first, which keeps no rule across processes.
const CASES: [Case; 5] = [
    Case {
        name: "`concurrency(1)`",
        consumer: || handlers![insert].concurrency(1),
    },
    Case {
        name: "`ordered()`",
        consumer: || handlers![insert].ordered(),
    },
    Case {
        name: "`global_concurrency(1)`",
        consumer: || handlers![insert].global_concurrency(1),
    },
    Case {
        name: "`concurrency_per_key(1)`",
        consumer: || handlers![insert].concurrency_per_key(1),
    },
    Case {
        name: "one saga",
        consumer: || handlers![count],
    },
];

#[derive(Default, Serialize, Deserialize, SagaState)]
#[saga(name = "tally")]
struct Tally {
    orders: u64,
}

/// The saga's state is the handler's one write.
#[handler(consumer = "tally")]
async fn count(
    _: Placed,
    tally: SagaEntry<Tally>,
    _tx: &DatabaseTransaction,
    handled: State<Handled>,
) -> Result<(), HandlerError> {
    let mut tally = tally.or_start(Tally::default).ok_or("the saga has ended")?;
    tally.orders += 1;
    handled.add(1);
    Ok(())
}

/// A running consumer with its own server.
struct Contender {
    running: Running,
    world: World,
    handled: Handled,
    published: usize,
}

impl Contender {
    async fn start(case: &Case) -> Outcome<Self> {
        let world = World::start(Database::Postgres).await?;
        let handled = Handled::default();
        let runtime = world.bus.runtime().state(handled.clone());
        let mut contender = Self {
            running: runtime.consumer((case.consumer)()).start().await?,
            world,
            handled,
            published: 0,
        };
        // The first turn opens the connections, and prepares the statements.
        contender.turn().await?;
        Ok(contender)
    }

    async fn turn(&mut self) -> Outcome<f64> {
        publish_many(&self.world.bus, TURN, 1).await?;
        self.published += TURN;
        let began = Instant::now();
        timeout(TIMEOUT, self.handled.wait_for(self.published)).await?;
        Ok(TURN as f64 / began.elapsed().as_secs_f64())
    }
}

pub(crate) async fn measure(plan: &Plan, report: &mut Report) -> Outcome {
    let mut runs = Vec::new();
    for _ in 0..RUNS {
        let mut contenders = Vec::new();
        for case in &CASES {
            contenders.push(Contender::start(case).await?);
        }
        let turn = async |index: usize| contenders[index].turn().await;
        runs.push(TurnRates::of(CASES.len(), plan.close_rounds, turn).await?);
        for contender in contenders {
            let versions = contender.world.versions().await?;
            report.servers.extend(versions.into_iter().take(1));
            contender.running.stop().await?;
        }
    }
    for (index, case) in CASES.iter().enumerate() {
        let [rate, relative] = turns::cells(&runs, index);
        report.row(
            "busy key",
            &[("consumer", case.name.to_owned()), rate, relative],
        );
    }
    Ok(())
}
