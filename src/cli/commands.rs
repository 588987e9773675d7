//! Defines [`Commands`], with which another program offers the commands as its subcommand.

#![expect(
    clippy::doc_paragraphs_missing_punctuation,
    reason = "the doc comments of clap's types are the command's help"
)]

use std::{pin::Pin, process::ExitCode};

use clap::Args;

use super::{
    arguments::Command,
    dispatch::dispatch,
    exit::{CommandKind, finish},
    output::{Output, OutputFormat},
    session::{CommandSession, Connections},
};
use crate::admin::Admin;

/// The operator's commands, for a subcommand of your program. The [module](super) has an example.
#[derive(Debug, Args)]
#[command(
    about = "Show which messages wait or fail, and repair them",
    long_about = None,
    after_help = "Set OUTBOX_OPERATOR to your name for the audit log.\n\n\
        Exit codes: 0 done, 1 failed or unknown, 2 wrong usage, 3 `check` has found a problem"
)]
pub struct Commands {
    /// Print JSON, one object per line
    #[arg(long, global = true)]
    json: bool,
    // Without the box, clippy would warn about a large variant in the enum of the user's program.
    #[command(subcommand)]
    command: Box<Command>,
}

impl Commands {
    /// Runs the command, prints its result or its error, and returns the exit code for `main`.
    ///
    /// `program` is what an operator types before a command, such as `shop outbox`. Suggested commands begin with it.
    ///
    /// This method blocks its thread while it reads the standard input or writes the output.
    #[must_use = "the command runs when this is awaited"]
    pub fn run(
        self,
        program: &str,
        admin: Admin,
    ) -> Pin<Box<dyn Future<Output = ExitCode> + Send + '_>> {
        Box::pin(async move {
            let out = &Output::new(if self.json {
                OutputFormat::Json
            } else {
                OutputFormat::Text
            });
            let session = CommandSession {
                admin,
                out,
                program,
                connections: Connections::default(),
            };
            let result = dispatch(session, &self.command).await;
            let kind = match *self.command {
                Command::Check => CommandKind::Check,
                _ => CommandKind::Other,
            };
            finish(result, kind, out)
        })
    }
}
