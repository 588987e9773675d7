//! A relay that receives new events by PostgreSQL's logical replication, beside one that reads the table.

use std::time::{Duration, Instant};

use outbox::{Bus, SeaOrm};
use outbox_tests::connect;
use sea_orm::{ConnectionTrait, DbBackend, Statement};

use crate::{
    Outcome, Plan,
    event::{PLAIN, Placed},
    report::{Figure, Report},
    usage::CpuTime,
    world::World,
};

const WRITERS: usize = 8;
const POLL: Duration = Duration::from_millis(5);

/// A bus whose relay receives events.
pub(crate) async fn receiving(world: &World) -> Outcome<Bus> {
    let store = SeaOrm::builder(connect(&world.url, 10).await?);
    Ok(Bus::new("shop", store.replication(&world.url).build()?))
}

/// Waits until the relay has a stream and has caught up.
pub(crate) async fn open(world: &World) -> Outcome {
    while !world
        .exists("SELECT 1 FROM pg_replication_slots WHERE active AND temporary")
        .await?
    {
        tokio::time::sleep(POLL).await;
    }
    tokio::time::sleep(Duration::from_secs(6)).await;
    Ok(())
}

pub(crate) async fn measure(world: &World, plan: &Plan, report: &mut Report) -> Outcome {
    let mut rounds = [Measured::default(), Measured::default()];
    for _ in 0..plan.few_rounds() {
        for (receives, measured) in [false, true].into_iter().zip(&mut rounds) {
            let bus = if receives {
                receiving(world).await?
            } else {
                Bus::new("shop", connect(&world.url, 10).await?)
            };
            measured.round(world, plan, &bus, receives).await?;
        }
    }
    let [reads, receives] = rounds;
    let scenario = format!("logical replication, {WRITERS} writers");
    let figure = |name: &str, unit| Figure::new(world.name(), &scenario, name, unit);
    let than = "a relay that reads the table";
    for (name, unit, ours, theirs) in [
        ("commits", "/s", receives.commits, reads.commits),
        ("published", "/s", receives.published, reads.published),
        ("log per event", "B", receives.log, reads.log),
        ("database's CPU per event", "µs", receives.cpu, reads.cpu),
    ] {
        report.add(figure(name, unit).of(ours).against(than, &theirs));
    }
    Ok(())
}

#[derive(Debug, Default)]
struct Measured {
    commits: Vec<f64>,
    published: Vec<f64>,
    log: Vec<f64>,
    cpu: Vec<f64>,
}

impl Measured {
    /// Writers commit events as fast as they can, until the last one is published.
    async fn round(&mut self, world: &World, plan: &Plan, bus: &Bus, receives: bool) -> Outcome {
        world.fill(0, PLAIN).await?;
        let running = bus.runtime().broker(world.broker.clone()).start().await?;
        if receives {
            open(world).await?;
        }
        let (log, cpu, began) = (position(world).await?, CpuTime::now(), Instant::now());
        let each = plan.rows / 10 / WRITERS;
        let writers: Vec<_> = (0..WRITERS)
            .map(|_| {
                let bus = world.bus.clone();
                tokio::spawn(async move {
                    for number in 0..each {
                        let tx = bus.begin().await?;
                        bus.publish(&tx, &Placed::new(number as u64, PLAIN)).await?;
                        tx.commit().await?;
                    }
                    Outcome::Ok(())
                })
            })
            .collect();
        for writer in writers {
            writer.await??;
        }
        let events = (each * WRITERS) as f64;
        self.commits.push(events / began.elapsed().as_secs_f64());
        while world.exists("SELECT 1 FROM outbox_event LIMIT 1").await? {
            tokio::time::sleep(POLL).await;
        }
        self.published.push(events / began.elapsed().as_secs_f64());
        self.log.push((position(world).await? - log) / events);
        let spent = CpuTime::now().database.saturating_sub(cpu.database);
        self.cpu.push(spent.as_secs_f64() * 1e6 / events);
        running.stop().await?;
        Ok(())
    }
}

/// How much log the server has written.
async fn position(world: &World) -> Outcome<f64> {
    let sql = "SELECT (pg_current_wal_insert_lsn() - '0/0')::float8";
    let statement = Statement::from_string(DbBackend::Postgres, sql);
    let row = world.db.query_one_raw(statement).await?;
    Ok(row.ok_or("no position")?.try_get_by_index(0)?)
}
