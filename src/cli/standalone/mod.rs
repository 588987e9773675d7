//! Implements the program `outbox`. The program finds the service, its tables and its broker in the database, and runs
//! the commands with them.

mod arguments;
mod contract;
mod database;
mod help;
mod nats;
mod rights;
mod service;
mod tables;

use std::{env, process::ExitCode};

use clap::{ArgMatches, FromArgMatches};
use outbox_core::broker::PublishingBroker;
use outbox_nats::Topology;
use serde_json::json;

use self::{
    arguments::{Arguments, MigrateOptions, ProgramCommand},
    database::Database,
    rights::NatsContract,
    service::{ANY_SERVICE, RecordedService, UnknownService},
};
use super::{
    arguments::Command,
    dispatch::dispatch,
    error::CommandError,
    exit::{CommandKind, CommandOutcome, finish},
    migrate,
    output::{Output, OutputFormat, note, text::dim},
    session::{CommandSession, Connections},
};
use crate::{Bus, SeaOrm};

/// Runs the program `outbox`, and returns its exit code.
pub fn main() -> ExitCode {
    let parsed = arguments::definition()
        .try_get_matches()
        .and_then(|matches| Ok((Arguments::from_arg_matches(&matches)?, matches)));
    let (arguments, matches) = match parsed {
        Ok(parsed) => parsed,
        Err(error) if error.use_stderr() => {
            // clap's error quotes the wrong argument without escaping it. The operator may have copied that argument
            // from a message, with control characters for the terminal. So the error is printed with `note`, which
            // escapes them.
            let message = error.to_string();
            message.lines().for_each(note);
            let wants_json = env::args_os().any(|argument| argument == "--json");
            let format = if wants_json {
                OutputFormat::Json
            } else {
                OutputFormat::Text
            };
            Output::new(format).json(&CommandError::usage(message));
            return ExitCode::from(2);
        }
        Err(help) => help.exit(),
    };
    let out = Output::new(if arguments.json {
        OutputFormat::Json
    } else {
        OutputFormat::Text
    });
    let result = tokio::runtime::Runtime::new()
        .map_err(CommandError::from)
        .and_then(|runtime| runtime.block_on(run(&arguments, &matches, &out)));
    let kind = match matches.subcommand_name() {
        Some("check") => CommandKind::Check,
        _ => CommandKind::Other,
    };
    finish(result, kind, &out)
}

async fn run(
    arguments: &Arguments,
    matches: &ArgMatches,
    out: &Output,
) -> Result<CommandOutcome, CommandError> {
    let program = &arguments::invocation(matches);
    match &arguments.command {
        ProgramCommand::Completions { shell } => {
            // The generator panics if it cannot write, for example to a closed pipe. So it writes to memory first.
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut arguments::definition(), "outbox", &mut script);
            out.json(&json!({ "script": String::from_utf8_lossy(&script) }));
            out.raw(&script);
            Ok(CommandOutcome::Success)
        }
        ProgramCommand::Contract {
            publishers,
            consumer,
        } => contract::compare(publishers, consumer, out),
        ProgramCommand::Provision { contract } => {
            provision(arguments, NatsContract::read(contract)?, program, out).await
        }
        ProgramCommand::Permissions { contract, print } => {
            let NatsContract {
                service,
                needs,
                builder,
            } = NatsContract::read(contract)?;
            let service = arguments.service.clone().unwrap_or(service);
            // The command must also work before the first deploy, and without the database.
            let recorded = recorded_service(arguments, &service, program).await;
            let recorded = recorded.inspect_err(|error| {
                note(dim(format!(
                    "the service's recorded settings are not used: {}",
                    error.message
                )))
            });
            let broker = recorded
                .as_ref()
                .ok()
                .and_then(RecordedService::last_broker);
            let nats = arguments
                .nats
                .connect_for(builder, broker, Topology::Verify)
                .await?;
            note(dim(format!(
                "service: {service} | broker: {}",
                nats.describe()
            )));
            if *print {
                return rights::print(&nats, &service, &needs, out).await;
            }
            let owner = match &recorded {
                Ok(recorded) => recorded.bus.owner().await.ok().flatten(),
                Err(_) => None,
            };
            rights::check(&nats, &service, owner, &needs, out).await
        }
        ProgramCommand::Service(command) => match **command {
            Command::Migrate { print } => {
                let own = matches.subcommand_matches("migrate");
                let options = own.and_then(|own| MigrateOptions::from_arg_matches(own).ok());
                let bus = bus_to_migrate(arguments, options.unwrap_or_default()).await?;
                if print {
                    migrate::print_sql(&bus, out);
                } else {
                    migrate::run(&bus, out).await?;
                }
                Ok(CommandOutcome::Success)
            }
            _ => run_command(arguments, command, program, out).await,
        },
    }
}

/// Connects to the service's database and broker, and runs `command` with them.
async fn run_command(
    arguments: &Arguments,
    command: &Command,
    program: &str,
    out: &Output,
) -> Result<CommandOutcome, CommandError> {
    let (store, location) = open_store(arguments, program).await?;
    let is_takeover = matches!(command, Command::TakeOver(_));
    // `take-over` is needed when NATS records another database as the owner of the service's consumers. The service
    // then cannot start, so this database may have no record of it, and an unknown name is accepted.
    let unknown = if is_takeover {
        UnknownService::Accept
    } else {
        UnknownService::Refuse
    };
    let service = match command {
        // The command is for all services, and needs no broker.
        Command::PrepareCopy(_) => RecordedService::none(store),
        _ => RecordedService::choose(store, arguments.service.as_deref(), unknown).await?,
    };
    let mut admin = service.bus.admin();
    let mut connections = Connections {
        database: Some(location),
        ..Connections::default()
    };
    match nats::url(service.broker()).filter(|_| !matches!(command, Command::PrepareCopy(_))) {
        None if is_takeover => {
            return Err(CommandError::usage(
                "`take-over` changes the owner of consumers in NATS: set NATS_URL",
            ));
        }
        None => {}
        Some(url) => match arguments.nats.connect(&url, service.last_broker()).await {
            Ok(nats) => {
                connections.broker = Some(nats.describe().to_string());
                admin = if nats::has_url() {
                    admin.broker(nats)
                } else {
                    admin.recorded_broker(nats)
                };
            }
            Err(error) if error.code == "broker" => connections.broker_error = Some(error),
            Err(error) => return Err(error),
        },
    }
    dispatch(
        CommandSession {
            admin,
            out,
            program,
            connections,
        },
        command,
    )
    .await
}

/// Connects to the database, and returns a bus with the existing tables, or with the new tables that the flags name.
async fn bus_to_migrate(
    arguments: &Arguments,
    options: MigrateOptions,
) -> Result<Bus, CommandError> {
    let Database {
        connection,
        location,
    } = database::connect().await?;
    note(dim(format!("database: {location}")));
    let found = match arguments.tables.find(&connection).await {
        _ if options.separate => None,
        Err(mut error) if error.code == "schema" => {
            error.message += ". To create other tables beside these, add `--separate`";
            return Err(error);
        }
        found => found?,
    };
    let mut tables = found.unwrap_or_else(|| arguments.tables.named());
    // The program cannot know the features of the service, and an unused table costs nothing.
    tables.has_sagas = true;
    tables.targets.extend(options.target);
    tables.targets.sort();
    tables.targets.dedup();
    Ok(Bus::new(ANY_SERVICE, tables.open(connection)?))
}

/// Connects to the database, and checks its tables. Returns the store, and the name of the database for the operator.
async fn open_store(
    arguments: &Arguments,
    program: &str,
) -> Result<(SeaOrm, String), CommandError> {
    let Database {
        connection,
        location,
    } = database::connect().await?;
    let migration = format!("{program} migrate");
    let Some(tables) = arguments.tables.find(&connection).await? else {
        let message = format!(
            "the database {location} has no tables of outbox. If it is the service's database, create them"
        );
        return Err(CommandError::new("schema", message).suggest(migration));
    };
    let store = tables.open(connection)?;
    if let Err(error) = Bus::new(ANY_SERVICE, store.clone()).check_schema().await {
        let error = CommandError::from(error);
        return Err(if error.code == "schema" {
            error.suggest(migration)
        } else {
            error
        });
    }
    Ok((store, location))
}

/// Reads what the database knows about a service that need not have run.
async fn recorded_service(
    arguments: &Arguments,
    name: &str,
    program: &str,
) -> Result<RecordedService, CommandError> {
    let (store, _) = open_store(arguments, program).await?;
    RecordedService::choose(store, Some(name), UnknownService::Accept).await
}

async fn provision(
    arguments: &Arguments,
    contract: NatsContract,
    program: &str,
    out: &Output,
) -> Result<CommandOutcome, CommandError> {
    if !nats::has_url() {
        return Err(CommandError::usage(
            "`provision` changes streams and consumers in NATS: set NATS_URL",
        ));
    }
    let name = arguments.service.as_deref().unwrap_or(&contract.service);
    let (store, location) = open_store(arguments, program).await?;
    let service = RecordedService::choose(store, Some(name), UnknownService::Accept).await?;
    let nats = arguments
        .nats
        .connect_for(contract.builder, service.last_broker(), Topology::Apply)
        .await?;
    note(dim(format!(
        "service: {name} | database: {location} | broker: {}",
        nats.describe()
    )));
    rights::provision(&service.bus, nats, &contract.needs, out).await
}
