//! The statements that PostgreSQL runs for services with many consumers and little traffic.
//!
//! Each runtime has a separate store, as in a separate process. All cases run at the same time, each in a separate database.

use std::time::Duration;

use futures_util::future::try_join_all;
use outbox::{Bus, HandlerError, IntegrationEvent, handler, handlers};
use outbox_tests::{Database, connect};
use sea_orm::{ConnectionTrait, TransactionTrait};
use serde::{Deserialize, Serialize};
use tokio::time::{interval, sleep};

use crate::{
    brokers::Broker,
    counter::Counter,
    event::Placed,
    handling::{Handled, insert},
    report::{Report, number},
    traffic::driver::{ORDER, Outcome},
    world::World,
};

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "bench.unused", key = number)]
struct Unused {
    number: u64,
}

#[handler(consumer = "idle")]
async fn idle(_: Unused) -> Result<(), HandlerError> {
    Ok(())
}

/// The start's statements and the first round of each background task are not counted.
const WARM_UP: Duration = Duration::from_secs(10);
/// The slowest background tasks run once per minute.
const MEASURED: Duration = Duration::from_mins(1);

#[derive(Clone, Copy)]
struct Case {
    name: &'static str,
    /// The consumers of each process. The first process publishes, and leads the relay.
    consumers: &'static [usize],
    broker: Broker,
    ordered: bool,
    per_second: u32,
    /// The publisher uses `db.begin()`, so the relay is not notified of the commit.
    plain_transaction: bool,
}

const IDLE: Case = Case {
    name: "idle, 5 processes of 20 consumers, broker in the database",
    consumers: &[20; 5],
    broker: Broker::Database,
    ordered: false,
    per_second: 0,
    plain_transaction: false,
};
const FLOW: Case = Case {
    name: "5 messages per second, broker in the database",
    consumers: &[1],
    per_second: 5,
    ..IDLE
};
const CASES: &[Case] = &[
    IDLE,
    Case {
        name: "idle, 5 processes of 20 ordered consumers, JetStream",
        broker: Broker::JetStream,
        ordered: true,
        ..IDLE
    },
    #[cfg(feature = "rabbitmq")]
    Case {
        name: "idle, 5 processes of 20 ordered consumers, RabbitMQ",
        broker: Broker::RabbitMq,
        ordered: true,
        ..IDLE
    },
    Case {
        name: "1 message per second, a publisher and 4 processes of 20 consumers",
        consumers: &[0, 20, 20, 20, 20],
        per_second: 1,
        ..IDLE
    },
    FLOW,
    Case {
        name: "5 messages per second, JetStream",
        broker: Broker::JetStream,
        ..FLOW
    },
    Case {
        name: "5 messages per second, JetStream, `db.begin()`",
        broker: Broker::JetStream,
        plain_transaction: true,
        ..FLOW
    },
];

pub(crate) async fn measure(report: &mut Report) -> Outcome {
    for (case, rate) in CASES
        .iter()
        .zip(try_join_all(CASES.iter().copied().map(per_second)).await?)
    {
        let (unit, value) = match case.per_second {
            0 => ("per second", rate),
            messages => ("per message", rate / f64::from(messages)),
        };
        report.row(
            "statements",
            &[
                ("case", case.name.to_owned()),
                ("statements", format!("{} {unit}", number(value))),
            ],
        );
    }
    Ok(())
}

async fn per_second(case: Case) -> Outcome<f64> {
    let world = World::start(Database::Postgres).await?;
    let counter = Counter::start(&world.url).await?;

    let mut processes = Vec::new();
    for &consumers in case.consumers {
        let db = connect(&counter.url, 1).await?;
        let bus = Bus::new("shop", db.clone());
        let mut runtime = bus.runtime().state(Handled::default());
        for number in 0..consumers {
            let consumer = match number {
                0 => handlers![insert],
                _ => handlers![idle].named(format!("idle-{number}")),
            };
            runtime = runtime.consumer(if case.ordered {
                consumer.ordered()
            } else {
                consumer
            });
        }
        let running = match case.broker {
            Broker::JetStream => runtime.broker(world.broker.clone()).start().await?,
            Broker::Database => runtime.start().await?,
            #[cfg(feature = "rabbitmq")]
            Broker::RabbitMq => {
                let url = case.broker.start(&world).await?.unwrap_or_default();
                runtime
                    .broker(outbox::RabbitMq::connect(&url).await?)
                    .start()
                    .await?
            }
        };
        processes.push((db, bus, running));
    }
    let (db, bus, _) = processes.first().ok_or("the case has no process")?;
    sleep(WARM_UP).await;
    counter.take();
    let messages = u32::try_from(MEASURED.as_secs())? * case.per_second;
    let (end, mut ticks) = (sleep(MEASURED), interval(MEASURED / messages.max(1)));
    for number in 0..messages {
        ticks.tick().await;
        let event = Placed::new(number.into(), 0);
        if case.plain_transaction {
            let tx = db.begin().await?;
            tx.execute_unprepared(ORDER).await?;
            bus.publish(&tx, &event).await?;
            tx.commit().await?;
        } else {
            let tx = bus.begin().await?;
            tx.execute_unprepared(ORDER).await?;
            bus.publish(&tx, &event).await?;
            tx.commit().await?;
        }
    }
    end.await;
    let statements = counter.take();
    let all_handled = async || {
        world
            .count("effects")
            .await
            .is_ok_and(|it| it == i64::from(messages))
    };
    outbox_tests::eventually("all effects", Duration::from_secs(2), all_handled).await;
    Ok(statements as f64 / MEASURED.as_secs_f64())
}
