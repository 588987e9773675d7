//! Implements `outbox provision` and `outbox permissions`, with which a service runs on NATS with few rights.

use std::path::Path;

use outbox_core::{Broker, broker::Owner, internal::ServiceNeeds};
use outbox_nats::{JetStream, JetStreamBuilder};
use serde_json::json;
use uuid::Uuid;

use super::contract;
use crate::{
    Bus,
    cli::{error::CommandError, exit::CommandOutcome, output::Output},
    contracts::{NATS, NEEDS},
};

/// What a contract says about its service in NATS.
pub(super) struct NatsContract {
    pub(super) service: String,
    pub(super) needs: ServiceNeeds,
    /// `None` if the contract lacks `Contract::nats`.
    pub(super) builder: Option<JetStreamBuilder>,
}

impl NatsContract {
    pub(super) fn read(path: &Path) -> Result<Self, CommandError> {
        let mut document = contract::read(path)?;
        let outdated = |_| {
            let shown = path.display();
            CommandError::input(format!(
                "{shown} does not describe the service's consumers: write it again with `Contract::of`"
            ))
        };
        let layout = document
            .get(NATS)
            .cloned()
            .map(JetStreamBuilder::from_layout);
        Ok(Self {
            service: serde_json::from_value(document["info"]["title"].take()).map_err(outdated)?,
            needs: serde_json::from_value(document[NEEDS].take()).map_err(outdated)?,
            builder: layout.transpose().map_err(outdated)?,
        })
    }
}

/// Creates the streams, the consumers and the dead-letter stream.
pub(super) async fn provision(
    bus: &Bus,
    nats: JetStream,
    needs: &ServiceNeeds,
    out: &Output,
) -> Result<CommandOutcome, CommandError> {
    let mut streams = nats.provision().await?;
    let dlq = of_service(&nats, bus.service())
        .dead_letter_stream()
        .to_owned();
    let consumers = bus.provision(needs, &Broker::new(nats)).await;
    let consumers = consumers.map_err(|error| {
        CommandError::new("broker", outbox_core::internal::Chain(&*error).to_string())
    })?;
    streams.extend((!consumers.is_empty()).then_some(dlq));
    for (kind, names) in [("stream", streams), ("consumer", consumers)] {
        for name in names {
            out.json(&json!({ kind: name }));
            out.line(format!("{kind} `{name}` is up to date").as_str());
        }
    }
    Ok(CommandOutcome::Success)
}

/// The names in NATS follow from the service's name. The other fields of the owner do not count for permissions.
fn of_service(nats: &JetStream, service: &str) -> JetStream {
    nats.with_owner(&Owner::new(service.to_owned(), Uuid::nil(), String::new()))
}

/// Prints the block `permissions` of the service's user.
pub(super) async fn print(
    nats: &JetStream,
    service: &str,
    needs: &ServiceNeeds,
    out: &Output,
) -> Result<CommandOutcome, CommandError> {
    let rights = of_service(nats, service).rights(needs).await?;
    out.json(&json!({ "publish": rights.publish, "subscribe": rights.subscribe }));
    let mut text = "permissions: {\n".to_owned();
    for (kind, subjects) in [
        ("publish", &rights.publish),
        ("subscribe", &rights.subscribe),
    ] {
        let lines = Vec::from_iter(
            subjects
                .iter()
                .map(|subject| format!("    {}\n", json!(subject))),
        );
        text.extend(["  ", kind, ": [\n", &lines.concat(), "  ]\n"]);
    }
    out.payload((text + "}\n").as_bytes());
    Ok(CommandOutcome::Success)
}

/// `owner` is `None` without the service's database.
pub(super) async fn check(
    nats: &JetStream,
    service: &str,
    owner: Option<Owner>,
    needs: &ServiceNeeds,
    out: &Output,
) -> Result<CommandOutcome, CommandError> {
    let nats = owner.map_or_else(
        || of_service(nats, service),
        |owner| nats.with_owner(&owner),
    );
    let missing = nats.missing_rights(needs).await?;
    Ok(contract::report(
        &missing,
        "the service can run as this user",
        out,
    ))
}
