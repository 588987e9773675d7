//! Defines the command line of the program `outbox`.

#![expect(
    clippy::doc_paragraphs_missing_punctuation,
    reason = "the doc comments of clap's types are the command's help"
)]

use std::{env, path::PathBuf};

use clap::{ArgMatches, Args, CommandFactory, Parser, Subcommand, parser::ValueSource};
use clap_complete::Shell;

use super::{help, nats::NatsOptions, tables::TableOptions};
use crate::cli::{arguments::Command, invocation::quote};

/// Shows which messages wait or fail, and repairs them. Works while the services are down
#[derive(Debug, Parser)]
#[command(name = "outbox", version)]
pub(super) struct Arguments {
    /// Print JSON, one object per line
    #[arg(long, global = true)]
    pub(super) json: bool,
    /// The service. By default the only one that has run in the database
    #[arg(long, global = true, env = "OUTBOX_SERVICE")]
    pub(super) service: Option<String>,
    #[command(flatten)]
    pub(super) tables: TableOptions,
    #[command(flatten)]
    pub(super) nats: NatsOptions,
    #[command(subcommand)]
    pub(super) command: ProgramCommand,
}

#[derive(Debug, Subcommand)]
pub(super) enum ProgramCommand {
    #[command(flatten)]
    Service(Box<Command>),
    /// Create the streams and the consumers of a service in NATS
    ///
    /// Run it after `migrate`, as a user who may change them. The service can then run with `Topology::Verify`
    Provision {
        /// The AsyncAPI document of the service
        contract: PathBuf,
    },
    /// Check or print the permissions that a service needs in NATS
    ///
    /// For the check, connect as the service's own user
    Permissions {
        /// The AsyncAPI document of the service
        contract: PathBuf,
        /// Print the permissions for `Topology::Verify`, as text for the server's configuration
        #[arg(long)]
        print: bool,
    },
    /// Check that a consumer can read what other services publish. Needs no database
    Contract {
        /// The AsyncAPI documents of the services that publish
        #[arg(required = true)]
        publishers: Vec<PathBuf>,
        /// The AsyncAPI document of the service that handles the events
        consumer: PathBuf,
    },
    /// Print the completions for a shell
    Completions {
        /// The shell
        shell: Shell,
    },
}

// Only the program `outbox` needs these flags. A service's own program has its targets and table names in its code.
#[derive(Debug, Default, Args)]
pub(super) struct MigrateOptions {
    /// Also create the table of this target. Can be repeated
    #[arg(long, value_name = "NAME")]
    pub(super) target: Vec<String>,
    /// Create the tables of `--schema` and `--prefix`, although outbox has tables under other names
    #[arg(long)]
    pub(super) separate: bool,
}

/// Returns the definition of the command line, with the flags that only this program's `migrate` has.
pub(super) fn definition() -> clap::Command {
    help::with_groups(Arguments::command().mut_subcommand("migrate", MigrateOptions::augment_args))
}

/// Returns the program as it was called, with the flags that choose the service and its servers. Suggested commands
/// begin with this text.
pub(super) fn invocation(matches: &ArgMatches) -> String {
    let program = env::args_os().next().unwrap_or_else(|| "outbox".into());
    let mut words = vec![quote(&program.to_string_lossy())];
    for argument in Arguments::command().get_arguments() {
        let id = argument.get_id().as_str();
        if id == "json" || matches.value_source(id) != Some(ValueSource::CommandLine) {
            continue;
        }
        for value in matches.get_raw(id).into_iter().flatten() {
            words.push(format!("--{}", argument.get_long().unwrap_or(id)));
            if argument.get_action().takes_values() {
                words.push(quote(&value.to_string_lossy()));
            }
        }
    }
    words.join(" ")
}
