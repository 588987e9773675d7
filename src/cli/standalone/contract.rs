//! `outbox contract` and `outbox permissions`.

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
        error::Error,
        exit::Status,
        output::{Output, note, text::good},
    },
    contracts::{address, misfits_among},
};

pub(super) fn compare(
    publishers: &[PathBuf],
    consumer: &Path,
    out: &Output,
) -> Result<Status, Error> {
    let publishers = publishers.iter().map(|path| read(path));
    let publishers = publishers.collect::<Result<Vec<_>, _>>()?;
    let misfits = misfits_among(&publishers, &read(consumer)?);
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
) -> Result<Status, Error> {
    let Subjects { publishes, reads } = subjects(contract)?;
    // Only the names of the service's consumers and dead letters matter here.
    let nats = nats.owned_by(&Owner::new(service.to_owned(), Uuid::nil(), String::new()));
    let missing = nats.check_permissions(&publishes, &reads).await?;
    Ok(report(
        &missing,
        "this user can publish and read all events of the contract",
        out,
    ))
}

fn report(problems: &[String], success: &str, out: &Output) -> Status {
    for problem in problems {
        out.json(&json!({ "code": "contract", "summary": problem }));
        out.line(problem.as_str());
    }
    if !problems.is_empty() {
        return Status::ProblemsFound;
    }
    note(good(success));
    Status::Success
}

/// The subjects of a service's events.
#[derive(Debug, Default)]
struct Subjects {
    publishes: Vec<String>,
    /// Each with the name of its consumer.
    reads: Vec<(String, String)>,
}

fn subjects(path: &Path) -> Result<Subjects, Error> {
    let document = read(path)?;
    let mut subjects = Subjects::default();
    let operations = document["operations"].as_object();
    for (name, operation) in operations.into_iter().flatten() {
        let channel = operation["channel"]["$ref"].as_str();
        let channel = channel.and_then(|channel| document.pointer(channel.strip_prefix('#')?));
        let subject = channel.and_then(|channel| channel["address"].as_str());
        let subject =
            subject.ok_or_else(|| Error::input(format!("operation `{name}` has no channel")))?;
        match name.split_once('.') {
            Some((consumer, _)) if operation["action"] == "receive" => {
                subjects
                    .reads
                    .push((consumer.to_owned(), address::fill(subject, "*")));
            }
            // A message cannot be sent to a wildcard, so one value stands for all.
            _ => subjects
                .publishes
                .push(address::fill(subject, "outbox-check")),
        }
    }
    Ok(subjects)
}

fn read(path: &Path) -> Result<Value, Error> {
    let shown = path.display();
    let text =
        fs::read_to_string(path).map_err(|error| Error::input(format!("{shown}: {error}")))?;
    let document: Value =
        serde_json::from_str(&text).map_err(|error| Error::input(format!("{shown}: {error}")))?;
    if document["asyncapi"].is_string() {
        Ok(document)
    } else {
        Err(Error::input(format!("{shown} is not an AsyncAPI document")))
    }
}
