//! An hour of steady traffic with short retentions. The broker is the database, because it uses the most tables.

use std::time::Duration;

use outbox_tests::Database;

use crate::{
    plan::Plan,
    report::{Report, bytes, number},
    traffic::{
        driver::{Load, Outcome},
        process::Process,
        service::Service,
    },
    usage::memory,
    world::World,
};

const RATE: u32 = 100;
const RETENTION: Duration = Duration::from_mins(2);
const PERIODS: u32 = 12;

pub(crate) async fn measure(plan: &Plan, report: &mut Report) -> Outcome {
    let world = World::start(Database::Postgres).await?;
    report
        .servers
        .extend(world.versions().await?.into_iter().take(1));
    let run = world.run(Load::Fixed(RATE), plan.length * 10);
    let service = Service {
        retention: Some(RETENTION),
        ..Service::default()
    };
    let mut process = Process::of_outbox(&service, &run).await?;
    let size = async |function: &str| {
        let sum = format!(
            "(SELECT SUM({function}(relid)) FROM pg_stat_user_tables WHERE relname LIKE 'outbox%')"
        );
        world.value(&sum).await.map(bytes)
    };
    for period in 1..=PERIODS {
        let sample = process.sample().await?;
        report.row(
            "hour",
            &[
                ("minute", ((run.period * period).as_secs() / 60).to_string()),
                ("messages", number(sample.handled)),
                ("tables", size("pg_table_size").await?),
                ("indexes", size("pg_indexes_size").await?),
                ("memory", bytes(memory(process.id()?)?)),
                ("median latency", format!("{} ms", number(sample.median))),
                ("99th percentile", format!("{} ms", number(sample.p99))),
            ],
        );
    }
    Ok(())
}
