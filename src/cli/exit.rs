//! Reports the result of a command, and chooses the exit code.

use std::process::ExitCode;

use super::{
    error::Error,
    output::{
        Output, note,
        text::{bad, command, plain},
    },
};

/// The result of a command that has not failed.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Status {
    Success,
    ProblemsFound,
}

/// For `check`, a server that cannot be reached is a problem that it has found.
pub(crate) fn finish(result: Result<Status, Error>, is_check: bool, out: &Output) -> ExitCode {
    let lost = |error| Error::new("io", format!("cannot write the output: {error}"));
    let error = match (result, out.error().map(lost)) {
        (Ok(Status::Success), None) => return ExitCode::SUCCESS,
        (Ok(Status::ProblemsFound), None) => return ExitCode::from(3),
        (Err(error), _) | (_, Some(error)) => error,
    };
    out.json(&error);
    note(bad(format!("error[{}]", error.code)) + plain(format!(": {}", error.message)));
    if let Some(line) = &error.command {
        note(plain("    ") + command(line));
    }
    ExitCode::from(match error.code {
        "usage" => 2,
        "database" | "schema" | "broker" | "unknown" if is_check => 3,
        _ => 1,
    })
}
