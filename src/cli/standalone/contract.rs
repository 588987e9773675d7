//! Implements `outbox contract` and `outbox permissions`, which check the AsyncAPI documents of services.

use std::{
    fs,
    path::{Path, PathBuf},
};

use outbox_core::broker::{Owner, SubscribingBroker};
use outbox_nats::JetStream;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::{
    cli::{
        error::CommandError,
        exit::CommandOutcome,
        output::{Output, note, text::good},
    },
    contracts::{address, misfits_among},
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

pub(super) async fn check_permissions(
    contract: &Path,
    service: &str,
    nats: &JetStream,
    out: &Output,
) -> Result<CommandOutcome, CommandError> {
    let ContractSubjects { publishes, reads } = subjects(contract)?;
    // `owned_by` gives the broker the service's name, from which the names of its consumers and of its dead-letter
    // stream follow. The check does not use the other fields of `Owner`, so they are placeholders.
    let nats = nats.owned_by(&Owner::new(service.to_owned(), Uuid::nil(), String::new()));
    let missing = nats.check_permissions(&publishes, &reads).await?;
    Ok(report(
        &missing,
        "this user can publish and read all events of the contract",
        out,
    ))
}

fn report(problems: &[String], success: &str, out: &Output) -> CommandOutcome {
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

/// The subjects of a service's events.
#[derive(Debug, Default)]
struct ContractSubjects {
    publishes: Vec<String>,
    /// The subjects that the service reads, as pairs of the consumer's name and the subject.
    reads: Vec<(String, String)>,
}

fn subjects(path: &Path) -> Result<ContractSubjects, CommandError> {
    let document = read(path)?;
    let mut subjects = ContractSubjects::default();
    let operations = document["operations"].as_object();
    for (name, operation) in operations.into_iter().flatten() {
        let subject = channel_address(&document, operation)
            .ok_or_else(|| CommandError::input(format!("operation `{name}` has no channel")))?;
        match name.split_once('.') {
            Some((consumer, _)) if operation["action"] == "receive" => {
                subjects
                    .reads
                    .push((consumer.to_owned(), address::fill(subject, "*")));
            }
            // A subject can have parameters. A consumer reads all their values with `*`, but nothing can be published
            // to a wildcard. So the check of publishing fills each parameter with a sample value.
            _ => subjects
                .publishes
                .push(address::fill(subject, "outbox-check")),
        }
    }
    Ok(subjects)
}

/// Follows an operation's reference to its channel, and returns the channel's address.
fn channel_address<'a>(document: &'a Value, operation: &Value) -> Option<&'a str> {
    let pointer = operation["channel"]["$ref"].as_str()?.strip_prefix('#')?;
    document.pointer(pointer)?["address"].as_str()
}

fn read(path: &Path) -> Result<Value, CommandError> {
    let shown = path.display();
    let text = fs::read_to_string(path)
        .map_err(|error| CommandError::input(format!("{shown}: {error}")))?;
    let document: Value = serde_json::from_str(&text)
        .map_err(|error| CommandError::input(format!("{shown}: {error}")))?;
    if document["asyncapi"].is_string() {
        Ok(document)
    } else {
        Err(CommandError::input(format!(
            "{shown} is not an AsyncAPI document"
        )))
    }
}
