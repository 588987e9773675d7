//! The program `outbox`. It finds the service, its tables and its broker in the database, and runs the commands with them.

mod arguments;
mod contract;
mod database;
mod nats;
mod service;
mod tables;

use std::{env, path::Path, process::ExitCode};

use clap::{ArgMatches, FromArgMatches};
use outbox_core::broker::PublishingBroker;
use serde_json::json;

use self::{
    arguments::{Arguments, MigrateOptions, ProgramCommand},
    database::Database,
    service::{ANY_SERVICE, Service},
};
use super::{
    arguments::Command,
    dispatch::dispatch,
    error::Error,
    exit::{Status, finish},
    migrate,
    output::{Output, note, text::dim},
    session::{Connections, Session},
};
use crate::Bus;

/// The program `outbox`.
#[must_use]
pub fn main() -> ExitCode {
    let parsed = arguments::definition().try_get_matches();
    let parsed = parsed.and_then(|matches| Ok((Arguments::from_arg_matches(&matches)?, matches)));
    let (arguments, matches) = match parsed {
        Ok(parsed) => parsed,
        Err(error) if error.use_stderr() => {
            // clap quotes the arguments without escapes, and they can be copied from a message.
            let message = error.to_string();
            message.lines().for_each(note);
            Output::new(env::args_os().any(|it| it == "--json")).json(&Error::usage(message));
            return ExitCode::from(2);
        }
        Err(help) => help.exit(),
    };
    let out = Output::new(arguments.json);
    let result = tokio::runtime::Runtime::new().map_err(Error::from);
    let result = result.and_then(|runtime| runtime.block_on(run(&arguments, &matches, &out)));
    finish(result, matches.subcommand_name() == Some("check"), &out)
}

async fn run(arguments: &Arguments, matches: &ArgMatches, out: &Output) -> Result<Status, Error> {
    let program = &arguments::invocation(matches);
    match &arguments.command {
        ProgramCommand::Completions { shell } => {
            // The generator panics if it cannot write.
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut arguments::definition(), "outbox", &mut script);
            out.json(&json!({ "script": String::from_utf8_lossy(&script) }));
            out.raw(&script);
            Ok(Status::Success)
        }
        ProgramCommand::Contract {
            publishers,
            consumer,
        } => contract::compare(publishers, consumer, out),
        ProgramCommand::Permissions { contract } => {
            check_permissions(arguments, contract, out).await
        }
        ProgramCommand::Service(command) => match **command {
            Command::Migrate { print } => {
                let own = matches.subcommand_matches("migrate");
                let options = own.and_then(|own| MigrateOptions::from_arg_matches(own).ok());
                run_migration(arguments, options.unwrap_or_default(), print, out).await
            }
            _ => run_command(arguments, command, program, out).await,
        },
    }
}

async fn run_command(
    arguments: &Arguments,
    command: &Command,
    program: &str,
    out: &Output,
) -> Result<Status, Error> {
    let Database { connection, place } = database::connect().await?;
    let migration = format!("{program} migrate");
    let Some(tables) = arguments.tables.find(&connection).await? else {
        let message = format!(
            "the database {place} has no tables of outbox. If it is the service's database, create them"
        );
        return Err(Error::new("schema", message).suggest(migration));
    };
    let store = tables.open(connection)?;
    if let Err(error) = Bus::new(ANY_SERVICE, store.clone()).check_schema().await {
        let error = Error::from(error);
        return Err(if error.code == "schema" {
            error.suggest(migration)
        } else {
            error
        });
    }
    // A refused start leaves no process.
    let is_takeover = matches!(command, Command::TakeOver(_));
    let service = Service::choose(store, arguments.service.as_deref(), is_takeover).await?;
    let mut admin = service.bus.admin();
    let mut connections = Connections {
        database: Some(place),
        ..Connections::default()
    };
    match nats::url(service.broker()) {
        None if is_takeover => {
            return Err(Error::usage(
                "`take-over` changes the owner of consumers in NATS: set NATS_URL",
            ));
        }
        None => {}
        Some(url) => match arguments.nats.connect(&url, service.last_broker()).await {
            Ok(nats) => {
                connections.broker = Some(nats.describe().to_string());
                admin = admin.broker(nats);
            }
            Err(error) if error.code == "broker" => connections.broker_error = Some(error),
            Err(error) => return Err(error),
        },
    }
    dispatch(
        Session {
            admin,
            out,
            program,
            connections,
        },
        command,
    )
    .await
}

async fn run_migration(
    arguments: &Arguments,
    options: MigrateOptions,
    print: bool,
    out: &Output,
) -> Result<Status, Error> {
    let Database { connection, place } = database::connect().await?;
    note(dim(format!("database: {place}")));
    let found = match arguments.tables.find(&connection).await {
        _ if options.separate => None,
        Err(mut error) if error.code == "schema" => {
            error.message += ". To create other tables beside these, add `--separate`";
            return Err(error);
        }
        found => found?,
    };
    let mut tables = found.unwrap_or_else(|| arguments.tables.named());
    tables.targets.extend(options.target);
    tables.targets.sort();
    tables.targets.dedup();
    migrate::run(&Bus::new(ANY_SERVICE, tables.open(connection)?), print, out).await?;
    Ok(Status::Success)
}

/// This runs before the first deploy, too, so it needs the database only without `--service`.
async fn check_permissions(
    arguments: &Arguments,
    contract: &Path,
    out: &Output,
) -> Result<Status, Error> {
    let recorded = async {
        let connection = database::connect().await?.connection;
        let tables = arguments.tables.find(&connection).await?;
        let store = tables
            .ok_or_else(|| Error::usage("name the service with `--service`"))?
            .open(connection)?;
        Service::choose(store, arguments.service.as_deref(), true).await
    };
    let service = recorded.await;
    let (name, broker) = match (&service, &arguments.service) {
        (Ok(service), _) => (service.bus.service(), service.last_broker()),
        (Err(error), Some(name)) => {
            note(dim(format!(
                "the service's recorded settings are not used: {}",
                error.message
            )));
            (name.as_str(), None)
        }
        (Err(error), None) => return Err(Error::new(error.code, &error.message)),
    };
    let url =
        nats::url(broker).ok_or_else(|| Error::usage("`permissions` asks NATS: set NATS_URL"))?;
    let nats = arguments.nats.connect(&url, broker).await?;
    note(dim(format!(
        "service: {name} | broker: {}",
        nats.describe()
    )));
    contract::check_permissions(contract, name, &nats, out).await
}
