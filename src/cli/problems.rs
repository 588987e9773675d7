//! Prints problems with their advice.

use outbox_core::Problem;
use serde_json::{Value, json};

use super::{
    error::CommandError,
    invocation::command_line,
    output::{
        format,
        text::{Text, bad, bold, command, dim, plain, warning},
    },
    session::CommandSession,
};
use crate::{admin::Advice, health::ProblemKind};

/// Returns the problem's fields as JSON, together with the advice and the suggested command line.
pub(crate) fn to_json(problem: &Problem, program: &str) -> Value {
    let advice = Advice::of(problem);
    let mut object = json!({
        "advice": advice.text,
        "command": command_line(program, &advice.step),
    });
    if let (Some(object), Value::Object(fields)) = (object.as_object_mut(), json!(problem)) {
        object.extend(fields);
    }
    object
}

pub(crate) fn code(problem: &Problem) -> Text {
    if problem.is_notice() {
        warning(problem.code())
    } else {
        bad(problem.code())
    }
}

pub(crate) fn show(session: &CommandSession<'_>, problem: &Problem) {
    let out = session.out;
    let advice = Advice::of(problem);
    let since = problem
        .since()
        .map(|at| format!(", since {} ({})", format::time(at), format::relative(at)));
    let separator = if problem.is_notice() {
        " (notice): "
    } else {
        ": "
    };
    out.line(
        code(problem) + plain(separator) + bold(problem.summary()) + dim(since.unwrap_or_default()),
    );
    if let Some(error) = problem.error().filter(|error| !error.is_empty()) {
        out.line(format!("    error: {error}"));
    }
    out.line(format!("    {}", advice.text));
    out.line(plain("    ") + command(command_line(session.program, &advice.step)));
}

/// Fails if `problems` show that a part of the service's state could not be read.
pub(crate) fn check_known(problems: &[Problem]) -> Result<(), CommandError> {
    for problem in problems.iter().filter(|problem| !problem.is_notice()) {
        let code = match problem.kind() {
            ProblemKind::Schema => "schema",
            ProblemKind::Database => "database",
            ProblemKind::Broker => "broker",
            ProblemKind::Unknown => "unknown",
            _ => continue,
        };
        return Err(CommandError::new(code, problem.to_string()));
    }
    Ok(())
}
