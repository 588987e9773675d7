//! What an event costs PostgreSQL with each broker, and the table for sizing. One process runs with the default settings.

use outbox_tests::Database;

use crate::{
    brokers::BROKERS,
    plan::Plan,
    report::{Report, bytes, number, whole},
    traffic::{
        driver::{Load, Outcome},
        process::Process,
        service::Service,
    },
    world::{STREAM, World, execute},
};

const DAY: f64 = 86_400.0;
/// The default retention of the inbox. That of the broker in the database is one day.
const INBOX_DAYS: f64 = 7.0;

/// The bytes of log that the server has written.
const LOG: &str = "pg_current_wal_flush_lsn() - '0/0'";
/// Savepoints take transaction ids, too. So commits are counted in the log.
const COMMITS: &str = "(SELECT SUM(count) FROM pg_get_wal_stats('0/0'::pg_lsn + {from}, pg_current_wal_flush_lsn(), true) \
    WHERE \"resource_manager/record_type\" = 'Transaction/COMMIT')";
const CONNECTIONS: &str = "(SELECT COUNT(*) FROM pg_stat_activity WHERE application_name LIKE 'outbox%' AND backend_start > to_timestamp({from}))";

/// The costs per event at one rate.
#[derive(Clone, Copy)]
struct Costs {
    rate: f64,
    commits: f64,
    log: f64,
    /// Those of the process, without the application's pool.
    connections: f64,
}

pub(crate) async fn measure(plan: &Plan, report: &mut Report) -> Outcome {
    for &(name, broker) in BROKERS.iter().filter(|(name, _)| plan.includes(name)) {
        let mut measured = Vec::new();
        let (mut inbox, mut stream, mut in_nats) = (0.0, 0.0, 0.0);
        for load in [Load::Fixed(10), Load::Highest] {
            let world = World::start(Database::Postgres).await?;
            let service = Service {
                broker: broker.start(&world).await?,
                ..Service::default()
            };
            measured.push(costs(&world, &service, load, plan).await?);
            // The last run has the most rows, so its sizes are the most exact.
            (inbox, stream) = (
                row_size(&world, "outbox_inbox").await?,
                row_size(&world, "outbox_stream_message").await?,
            );
            if let Ok(found) = world.jetstream().await.get_stream(STREAM).await {
                let state = &found.cached_info().state;
                in_nats = state.bytes as f64 / state.messages.max(1) as f64;
            }
            report.servers.extend(world.versions().await?);
        }
        let [low, high] = measured[..] else {
            continue;
        };
        let both = |cost: fn(Costs) -> String| format!("{}; {}", cost(low), cost(high));
        report.row(
            "costs",
            &[
                ("broker", name.to_owned()),
                ("commits", both(|it| number(it.commits))),
                ("log", both(|it| bytes(it.log))),
                ("inbox row", bytes(inbox)),
                (
                    "message in the stream",
                    if stream + in_nats > 0.0 {
                        bytes(stream + in_nats)
                    } else {
                        "not kept".to_owned()
                    },
                ),
                ("highest rate", number(high.rate)),
            ],
        );
        for (label, rate, costs, processes) in [
            ("10", 10.0, low, 1.0),
            ("1,000 (calculated)", 1e3, high, 1.0),
            ("100,000 (calculated)", 1e5, high, 100.0),
        ] {
            report.row(
                "sizing",
                &[
                    ("broker", name.to_owned()),
                    ("events per second", label.to_owned()),
                    ("commits per second", number(rate * costs.commits)),
                    ("log per second", bytes(rate * costs.log)),
                    (
                        "storage (calculated)",
                        bytes(rate * DAY * (inbox * INBOX_DAYS + stream)),
                    ),
                    ("connections", whole(costs.connections * processes)),
                ],
            );
        }
    }
    Ok(())
}

async fn costs(world: &World, service: &Service, load: Load, plan: &Plan) -> Outcome<Costs> {
    execute(&world.db, "CREATE EXTENSION pg_walinspect").await?;
    let started = world.value("EXTRACT(epoch FROM now())").await?;
    let run = world.run(load, plan.length / 2);
    let mut process = Process::of_outbox(service, &run).await?;
    let before = world.value(LOG).await?;
    let rate = process.sample().await?.rate;
    let log = world.value(LOG).await? - before;
    let connections = world
        .value(&CONNECTIONS.replace("{from}", &started.to_string()))
        .await?;
    drop(process);
    let commits = world
        .value(&COMMITS.replace("{from}", &before.to_string()))
        .await?;
    let events = rate * run.period.as_secs_f64();
    Ok(Costs {
        rate,
        commits: commits / events,
        log: log / events,
        connections,
    })
}

/// The bytes per row, including the indexes. Zero if the table is empty.
async fn row_size(world: &World, table: &str) -> Outcome<f64> {
    world.value(&format!("(SELECT COALESCE(pg_total_relation_size('{table}') / NULLIF(COUNT(*), 0), 0) FROM {table})")).await
}
