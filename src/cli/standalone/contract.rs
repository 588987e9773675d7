//! Implements `outbox contract`, which compares the AsyncAPI documents of services.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::{
    cli::{
        error::CommandError,
        exit::CommandOutcome,
        input,
        output::{Output, note, text::good},
    },
    contracts::misfits_among,
};

pub(super) fn compare(
    publishers: &[PathBuf],
    consumer: &Path,
    out: &Output,
) -> Result<CommandOutcome, CommandError> {
    let documents = publishers
        .iter()
        .map(|path| read(path))
        .collect::<Result<Vec<_>, _>>()?;
    let misfits = misfits_among(&documents, &read(consumer)?);
    Ok(report(
        &misfits,
        "the consumer can read all events that it handles",
        out,
    ))
}

pub(super) fn report(problems: &[String], success: &str, out: &Output) -> CommandOutcome {
    for problem in problems {
        out.json(&json!({ "code": "contract", "summary": problem }));
        out.line(problem.as_str());
    }
    if !problems.is_empty() {
        return CommandOutcome::ProblemsFound;
    }
    note(good(success));
    CommandOutcome::Success
}

pub(super) fn read(path: &Path) -> Result<Value, CommandError> {
    let refuse = |why: &str| CommandError::input(format!("cannot read {}: {why}", path.display()));
    let text = input::read_text(path).map_err(|why| refuse(&why))?;
    if text.trim().is_empty() {
        return Err(refuse("it is empty"));
    }
    let document: Value = serde_json::from_str(&text).map_err(|error| {
        refuse(&format!(
            "it is not JSON ({error}). If it is YAML, convert it"
        ))
    })?;
    match document["asyncapi"].as_str() {
        Some(version) if version.starts_with("3.") => Ok(document),
        _ => Err(refuse("it is not an AsyncAPI 3 document")),
    }
}
