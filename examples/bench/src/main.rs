//! Measures outbox on servers that this program starts. `cargo run --release -p outbox-bench -- --help` shows the options.

mod brokers;
mod by_hand;
mod counter;
mod event;
mod handling;
mod page;
mod plan;
mod report;
mod scenarios;
mod traffic;
mod usage;
mod world;

use std::{os::unix::process::CommandExt, process::Command, time::Instant};

use outbox_tests::{DATA_DIR, Database};

use self::{
    plan::{HELP, Plan},
    report::Report,
    scenarios::{
        busy_key, consume, costs, drain, hour, jetstream, kept, latency, libraries, limits,
        operations, processes, publish, replies, sagas, statements,
    },
    traffic::{driver::Outcome, service, without_library},
    world::World,
};

#[tokio::main]
async fn main() -> Outcome {
    if let [_, first, settings, run] = Vec::from_iter(std::env::args()).as_slice() {
        if first == service::SERVE {
            return service::serve(serde_json::from_str(settings)?, serde_json::from_str(run)?)
                .await;
        } else if first == without_library::SERVE {
            return without_library::serve(
                serde_json::from_str(settings)?,
                serde_json::from_str(run)?,
            )
            .await;
        }
    }
    let Some(plan) = Plan::parse()? else {
        println!("{HELP}");
        return Ok(());
    };
    on_disk()?;
    let (mut report, began) = (Report::default(), Instant::now());
    let commit = plan.write.then(page::commit).transpose()?;
    for scenario in &plan.scenarios {
        measure(scenario, &plan, &mut report).await?;
        if plan.write {
            // A later scenario can fail.
            page::write(&report)?;
        }
        println!(
            "`{scenario}` has ended after {} s.",
            began.elapsed().as_secs()
        );
    }
    let Some(commit) = commit else { return Ok(()) };
    let duration = match began.elapsed().as_secs() {
        seconds @ ..120 => format!("{seconds} seconds"),
        seconds => format!("{} minutes", seconds / 60),
    };
    let origin = format!(
        "Measured in {duration}: commit {commit}, {}, {}.\n",
        usage::machine()?,
        Vec::from_iter(report.servers.iter().map(String::as_str)).join(", ")
    );
    // Each page has a line for the run that has measured its figures.
    for (scenario, name) in [
        ("publish", "run"),
        ("busy-key", "run of the busy key"),
        ("libraries", "run of the other libraries"),
        ("hour", "run of the hour"),
        ("jetstream", "run through JetStream"),
        ("kept", "run of the kept events"),
        ("limits", "run of the limits"),
        ("operations", "run of the operations"),
        ("replies", "run of the replies"),
        ("river", "runs beside River"),
        ("sagas", "run of the sagas"),
    ] {
        if plan.scenarios.iter().any(|it| it == scenario) {
            report.blocks.insert(name.to_owned(), origin.clone());
        }
    }
    page::write(&report)
}

/// Restarts this program with the servers' data on a disk, unless the environment names a directory. The harness would
/// keep the data in memory, where a commit costs almost nothing.
fn on_disk() -> Outcome {
    if std::env::var_os(DATA_DIR).is_some() {
        return Ok(());
    }
    let data = std::env::current_dir()?.join("target/bench-data");
    std::fs::create_dir_all(&data)?;
    let failed = Command::new(std::env::current_exe()?)
        .args(std::env::args_os().skip(1))
        .env(DATA_DIR, data)
        .exec();
    Err(failed.into())
}

async fn measure(scenario: &str, plan: &Plan, report: &mut Report) -> Outcome {
    match scenario {
        "libraries" => libraries::others(plan, report).await,
        "busy-key" => busy_key::measure(plan, report).await,
        "processes" => processes::measure(plan, report).await,
        "costs" => costs::measure(plan, report).await,
        "publish" => on_each_database(publish::measure, plan, report).await,
        "drain" => on_each_database(drain::measure, plan, report).await,
        "consume" => on_each_database(consume::measure, plan, report).await,
        "latency" => latency::measure(report).await,
        "statements" => statements::measure(report).await,
        "jetstream" => jetstream::measure(plan, report).await,
        "kept" => kept::measure(plan, report).await,
        "limits" => limits::measure(plan, report).await,
        "operations" => operations::measure(plan, report).await,
        "replies" => replies::measure(report).await,
        "river" => libraries::river(plan, report).await,
        "sagas" => sagas::measure(plan, report).await,
        "hour" => hour::measure(plan, report).await,
        _ => Err(format!("there is no scenario `{scenario}`: see `--help`").into()),
    }
}

async fn on_each_database(
    measure: impl AsyncFn(&World, &Plan, &mut Report) -> Outcome,
    plan: &Plan,
    report: &mut Report,
) -> Outcome {
    for database in [Database::Postgres, Database::MariaDb, Database::Sqlite] {
        if plan.includes(world::name(database)) {
            let world = World::start(database).await?;
            report.servers.extend(world.versions().await?);
            measure(&world, plan, report).await?;
        }
    }
    Ok(())
}
