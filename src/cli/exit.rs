//! Reports the result of a command, and chooses the exit code.

use std::process::ExitCode;

use super::{
    error::CommandError,
    output::{
        Output, note,
        text::{bad, command, plain},
    },
};

/// The result of a command that has not failed.
#[derive(Debug, Clone, Copy)]
pub(crate) enum CommandOutcome {
    Success,
    ProblemsFound,
}

/// The kind of a command, as far as its exit code depends on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CommandKind {
    /// The command is `check`. An unreachable server counts as a problem that was found (exit code 3), and not as a
    /// failure of the command.
    Check,
    /// Any other command. An unreachable server is a failure (exit code 1).
    Other,
}

/// Prints the command's error, if it has one, and returns the exit code.
pub(crate) fn finish(
    result: Result<CommandOutcome, CommandError>,
    kind: CommandKind,
    out: &Output,
) -> ExitCode {
    let output_error = out
        .error()
        .map(|error| CommandError::new("io", format!("cannot write the output: {error}")));
    let error = match (result, output_error) {
        (Ok(CommandOutcome::Success), None) => return ExitCode::SUCCESS,
        (Ok(CommandOutcome::ProblemsFound), None) => return ExitCode::from(3),
        (Err(error), _) | (_, Some(error)) => error,
    };
    out.json(&error);
    note(bad(format!("error[{}]", error.code)) + plain(format!(": {}", error.message)));
    if let Some(line) = &error.command {
        note(plain("    ") + command(line));
    }
    ExitCode::from(match error.code {
        "usage" => 2,
        "database" | "schema" | "broker" | "unknown" if kind == CommandKind::Check => 3,
        _ => 1,
    })
}
