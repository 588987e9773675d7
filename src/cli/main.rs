//! The command `outbox`.

mod arguments;
#[path = "../causes.rs"]
mod causes;
mod check;
mod contract;
mod dashboard;
mod database;
mod dead;
mod deployment;
mod held;
mod journal;
mod output;
mod replays;
mod service;
mod status;
mod trace;

use std::{env, io, process::ExitCode, time::Duration};

use arguments::{Arguments, Command, Dead};
use causes::with_causes;
use clap::{CommandFactory, Parser};
use outbox::{BoxError, Broker, Bus, JetStream, ReplayOptions, SeaOrm, Topology};
use output::Output;

/// What the commands work with.
struct Desk {
    bus: Bus,
    /// Without it, the broker is the one in the database.
    nats_url: Option<String>,
    namespace: Option<String>,
    out: Output,
}

/// A result that is not an error.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Done {
    Well,
    ProblemsFound,
}

#[tokio::main]
async fn main() -> ExitCode {
    // Ends with code 2 if the arguments are wrong.
    let arguments = Arguments::parse();
    match or_closed(run(arguments).await) {
        Ok(Done::Well) => ExitCode::SUCCESS,
        Ok(Done::ProblemsFound) => ExitCode::from(3),
        Err(error) => {
            eprintln!("error: {}", with_causes(error.as_ref()));
            ExitCode::FAILURE
        }
    }
}

async fn run(arguments: Arguments) -> Result<Done, BoxError> {
    if let Command::Completions { shell } = arguments.command {
        let mut command = Arguments::command();
        clap_complete::generate(shell, &mut command, "outbox", &mut io::stdout());
        return Ok(Done::Well);
    }
    if let Command::Contract {
        publisher,
        consumer,
    } = &arguments.command
    {
        return contract::compare(publisher, consumer, &Output::new(arguments.json));
    }
    let desk = Desk::open(&arguments).await?;
    match &desk.nats_url {
        Some(url) => obey(&desk, connect(url, &desk).await, arguments.command).await,
        None => obey(&desk, Ok(desk.bus.broker()), arguments.command).await,
    }
}

impl Desk {
    async fn open(arguments: &Arguments) -> Result<Self, BoxError> {
        let mut store = SeaOrm::builder(database::connect().await?)
            .share_connections()
            .prefix(&arguments.prefix);
        if let Some(schema) = &arguments.schema {
            store = store.schema(schema);
        }
        if arguments.target != "default" {
            store = store.target(&arguments.target);
        }
        // The names are checked here.
        let (bus, namespace) = service::choose(arguments, store.build()?).await?;
        Ok(Self {
            bus,
            namespace,
            nats_url: env::var("NATS_URL").ok(),
            out: Output::new(arguments.json),
        })
    }
}

/// Connects to NATS. Connecting creates and changes nothing there.
async fn connect(nats_url: &str, desk: &Desk) -> Result<JetStream, BoxError> {
    let mut builder = JetStream::builder()
        .name("outbox-cli")
        .topology(Topology::Verify);
    if let Some(namespace) = desk.namespace.as_deref().filter(|name| !name.is_empty()) {
        builder = builder.namespace(namespace);
    }
    Ok(builder.connect(nats_url).await?)
}

async fn obey<B: Broker>(
    desk: &Desk,
    broker: Result<B, BoxError>,
    command: Command,
) -> Result<Done, BoxError> {
    // Only the commands that need the broker fail without it.
    let letters = match &broker {
        Ok(broker) => Ok(desk.bus.dead_letters(broker.clone())),
        Err(error) => Err(with_causes(error.as_ref())),
    };
    match command {
        Command::Completions { .. } | Command::Contract { .. } => {}
        Command::Status => status::show(desk, &broker).await?,
        Command::Watch => loop {
            desk.out.clear()?;
            if let Err(error) = status::show(desk, &broker).await {
                eprintln!("error: {}", with_causes(error.as_ref()));
            }
            tokio::time::sleep(Duration::from_secs(2)).await;
        },
        Command::Trace { id: Some(id), .. } => trace::show(desk, &letters?, id).await?,
        Command::Trace { key, .. } => {
            trace::with_key(desk, &letters?, &key.unwrap_or_default()).await?;
        }
        Command::Held { reason } => held::list(desk, reason).await?,
        Command::Delayed {
            id, seconds, why, ..
        } => held::reschedule(desk, id, seconds, &why).await?,
        Command::Dead(Dead::Edit { id, why }) => dead::edit(desk, &letters?, id, &why).await?,
        Command::Dead(Dead::List(filter)) => dead::list(desk, &letters?, filter.letters()).await?,
        Command::Dead(Dead::Causes(filter)) => {
            dead::causes(desk, &letters?, &filter.letters()).await?;
        }
        Command::Dead(Dead::Show { id, payload }) => {
            dead::show(desk, &letters?, id, payload).await?;
        }
        Command::Dead(Dead::Replay {
            which,
            no_trial,
            per_second,
        }) => {
            let mut options = ReplayOptions::default();
            options.per_second = per_second;
            if no_trial {
                options.trial = 0;
            }
            dead::replay(desk, &letters?, &which, &options).await?;
        }
        Command::Dead(Dead::Replays { id: None, .. }) => replays::list(desk, &letters?).await?,
        Command::Dead(Dead::Replays {
            id: Some(id),
            stop: true,
            why,
        }) => replays::stop(desk, &letters?, id, &why).await?,
        Command::Dead(Dead::Replays { id: Some(id), .. }) => {
            replays::letters(desk, &letters?, id).await?;
        }
        Command::Dead(Dead::Release { id, why }) => {
            dead::release(desk, &letters?, id, &why).await?
        }
        Command::Dead(Dead::Discard { which }) => dead::discard(desk, &letters?, &which).await?,
        Command::Pause(paused) => {
            let part = paused.part(desk.bus.target());
            desk.bus.pause(&part, &operator(), &paused.why).await?;
            eprintln!("{part} is paused. Processes notice it within five seconds");
        }
        Command::Resume(paused) => {
            let part = paused.part(desk.bus.target());
            desk.bus.resume(&part, &operator(), &paused.why).await?;
            eprintln!("{part} is resumed. Processes notice it within five seconds");
        }
        Command::TakeOver { why } => deployment::take_over(desk, &broker?, &why).await?,
        Command::RemoveConsumer { name, yes, why } => {
            deployment::remove_consumer(desk, &broker?, &name, yes, &why).await?;
        }
        Command::Forget { why } => deployment::forget(desk, &why).await?,
        Command::Journal { original: None } => journal::list(desk).await?,
        Command::Journal {
            original: Some(entry),
        } => journal::original(desk, entry).await?,
        Command::Migrate { print: true } => println!("{}", desk.bus.store().migration_sql()),
        Command::Migrate { print: false } => {
            desk.bus.migrate().await?;
            eprintln!("the tables are up to date");
        }
        Command::Dashboard { port } => dashboard::serve(desk, broker?, port).await?,
        Command::Check { contract } => {
            return check::run(desk, &broker, contract.as_deref()).await;
        }
    }
    Ok(Done::Well)
}

/// Who uses the command, for the journal.
fn operator() -> String {
    let names = ["OUTBOX_OPERATOR", "USER", "LOGNAME"];
    let name = names.iter().find_map(|name| env::var(name).ok());
    name.unwrap_or_else(|| "unknown".to_owned())
}

/// The reader of our output has seen enough (`outbox dead list | head`): that is no failure.
fn or_closed(result: Result<Done, BoxError>) -> Result<Done, BoxError> {
    match result {
        Err(error)
            if error
                .downcast_ref::<io::Error>()
                .is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe) =>
        {
            Ok(Done::Well)
        }
        other => other,
    }
}
