//! Prints problems with their advice.

use outbox_core::Problem;
use serde_json::{Value, json};

use super::{
    error::Error,
    invocation::command_line,
    output::{
        format,
        text::{Text, bad, bold, command, dim, plain, warning},
    },
    session::Session,
};
use crate::{admin::Advice, health::ProblemKind};

/// The problem's own fields, and what people are told.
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

pub(crate) fn show(session: &Session<'_>, problem: &Problem) {
    let (out, advice) = (session.out, Advice::of(problem));
    let since = problem
        .since()
        .map(|at| format!(", since {} ({})", format::time(at), format::relative(at)));
    out.line(
        code(problem)
            + plain(if problem.is_notice() {
                " (notice): "
            } else {
                ": "
            })
            + bold(problem.summary())
            + dim(since.unwrap_or_default()),
    );
    if let Some(error) = problem.error().filter(|error| !error.is_empty()) {
        out.line(format!("    error: {error}"));
    }
    out.line(format!("    {}", advice.text));
    out.line(plain("    ") + command(command_line(session.program, &advice.step)));
}

/// Fails if a part of the state could not be read.
pub(crate) fn check_known(problems: &[Problem]) -> Result<(), Error> {
    for problem in problems.iter().filter(|it| !it.is_notice()) {
        let code = match problem.kind() {
            ProblemKind::Schema => "schema",
            ProblemKind::Database => "database",
            ProblemKind::Broker => "broker",
            ProblemKind::Unknown => "unknown",
            _ => continue,
        };
        return Err(Error::new(code, problem.to_string()));
    }
    Ok(())
}
