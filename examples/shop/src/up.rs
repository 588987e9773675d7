//! Runs the whole shop on one machine. In production, Kubernetes or Docker Compose does this.

use std::{env, process::Stdio, time::Duration};

use anyhow::{Context, ensure};
use futures_util::future::join_all;
use rustix::process::{Pid, Signal, kill_process};
use sea_orm::{ConnectionTrait, raw_sql};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{ChildStdout, Command},
    signal::unix::{SignalKind, signal},
    time::sleep,
};
use tokio_util::sync::CancellationToken;
use url::Url;
use uuid::Uuid;

/// The name of each process, and its service. The service is also the name of its command and of its database.
const PROCESSES: [(&str, &str); 6] = [
    ("web-1", "web"),
    ("web-2", "web"),
    ("ordering", "ordering"),
    ("stock", "stock"),
    ("payment", "payment"),
    ("provider", "provider"),
];
const RESTART_DELAY: Duration = Duration::from_secs(3);

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// The first of six ports.
    #[arg(long, default_value_t = 3000, value_parser = clap::value_parser!(u16).range(1..=65000))]
    port: u16,
    /// A PostgreSQL server, with a user that may create databases.
    #[arg(long, env, hide_env_values = true)]
    database_url: String,
    #[arg(long, env, hide_env_values = true)]
    nats_url: String,
}

pub(crate) async fn run(settings: Settings) -> anyhow::Result<()> {
    let token = Uuid::new_v4().simple().to_string();
    let mut commands = Vec::new();
    for ((name, service), port) in PROCESSES.into_iter().zip(settings.port..) {
        let database = create_database(&settings.database_url, service).await?;
        let mut command = Command::new(env::current_exe()?);
        command
            .arg(service)
            .env("LISTEN", format!("127.0.0.1:{port}"))
            .env("DATABASE_URL", database.as_str())
            .env("NATS_URL", &settings.nats_url)
            .env(
                "ORDERING_URL",
                format!("http://127.0.0.1:{}", settings.port + 2),
            )
            .env(
                "PROVIDER_URL",
                format!("http://127.0.0.1:{}", settings.port + 5),
            )
            .env("DASHBOARD_TOKEN", &token)
            .stdout(Stdio::piped())
            // Ctrl-c must not reach the process, too: a second signal cancels running handlers.
            .process_group(0);
        println!("{name:8} | http://127.0.0.1:{port}");
        commands.push((name, command));
    }
    println!("The token for the dashboards at /outbox is {token}. Ctrl-c stops the shop.");

    let stop = CancellationToken::new();
    for kind in [
        SignalKind::interrupt(),
        SignalKind::terminate(),
        SignalKind::hangup(),
    ] {
        let (mut signal, stop) = (signal(kind)?, stop.clone());
        tokio::spawn(async move {
            signal.recv().await;
            stop.cancel();
        });
    }
    let processes = commands
        .into_iter()
        .map(|(name, command)| supervise(name, command, &stop));
    join_all(processes).await.into_iter().collect()
}

/// Creates the database of a service if it is missing, and returns its URL.
async fn create_database(server_url: &str, service: &str) -> anyhow::Result<Url> {
    let server = shop::database::connect(server_url).await?;
    let name = format!("shop_{service}");
    let find = raw_sql!(Postgres, "SELECT 1 FROM pg_database WHERE datname = {name}");
    if server.query_one_raw(find).await?.is_none() {
        server
            .execute_unprepared(&format!("CREATE DATABASE {name}"))
            .await?;
    }
    let mut url = Url::parse(server_url)?;
    url.set_path(&name);
    Ok(url)
}

/// Runs a process until `stop`, and starts it again after it was killed. If it fails, the whole shop stops.
async fn supervise(
    name: &'static str,
    mut command: Command,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    let _stop_all = stop.drop_guard_ref();
    while !stop.is_cancelled() {
        let mut child = command.spawn()?;
        let pid = child
            .id()
            .and_then(|id| Pid::from_raw(id.cast_signed()))
            .context("no process id")?;
        println!("{name:8} | started as process {}", pid.as_raw_pid());
        let output = tokio::spawn(print(name, child.stdout.take().context("no output")?));
        if stop.run_until_cancelled(child.wait()).await.is_none() {
            kill_process(pid, Signal::TERM)?;
        }
        let status = child.wait().await?;
        output.await?;
        println!("{name:8} | ended with {status}");
        ensure!(
            status.code().is_none_or(|code| code == 0),
            "{name} has failed"
        );
        stop.run_until_cancelled(sleep(RESTART_DELAY)).await;
    }
    Ok(())
}

async fn print(name: &str, output: ChildStdout) {
    let mut lines = BufReader::new(output).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        println!("{name:8} | {line}");
    }
}
