//! Chooses the service that a command works on.

use std::{collections::BTreeSet, env};

use outbox::{BoxError, Bus, Process, SeaOrm};

use crate::{
    arguments::{Arguments, Command},
    output::line,
};

/// The name for commands that work without a service.
const NONE: &str = "outbox-cli";

/// The bus of the chosen service, and its namespace in NATS.
pub(crate) async fn choose(
    arguments: &Arguments,
    store: SeaOrm,
) -> Result<(Bus, Option<String>), BoxError> {
    let Arguments {
        command, target, ..
    } = arguments;
    let bus = |service: &str| Bus::new(service, store.clone()).with_target(target.as_str());
    // These commands only read, and report a database that does not answer.
    let is_report = matches!(
        command,
        Command::Status | Command::Watch | Command::Check { .. }
    );
    if matches!(command, Command::Migrate { .. }) {
        return Ok((bus(NONE), None));
    }
    let processes = match bus(NONE).processes().await {
        Ok(processes) => processes,
        Err(_) if is_report => Vec::new(),
        Err(error) => return Err(error.into()),
    };
    let known: BTreeSet<_> = processes.iter().map(|process| &*process.service).collect();
    let quoted = known.iter().map(|name| format!("`{}`", line(name)));
    let list = quoted.collect::<Vec<_>>().join(", ");
    let from_environment = || {
        env::var("OUTBOX_SERVICE")
            .ok()
            .filter(|name| !name.is_empty())
    };
    let named = arguments.service.clone().or_else(from_environment);
    let service = match (named.as_deref(), known.first()) {
        (None, Some(only)) if known.len() == 1 => *only,
        (None, Some(_)) => {
            let error =
                format!("this database has several services: {list}. Choose one with `--service`");
            return Err(error.into());
        }
        // The rights that a contract needs depend on the service's name.
        (None, None) if is_report && !matches!(command, Command::Check { contract: Some(_) }) => {
            NONE
        }
        (None, None) => {
            return Err("no service has run in this database: name yours with `--service`".into());
        }
        (Some(name), None) => name,
        // A refused start leaves no process. Nor does a service that only publishes, but it can have held events.
        (Some(name), Some(_)) => {
            let is_known = known.contains(name)
                || matches!(command, Command::TakeOver { .. })
                || !bus(name).held(&[], 0, 1).await?.is_empty();
            if !is_known {
                let error = format!(
                    "this database has no service `{}`: it has {list}",
                    line(name)
                );
                return Err(error.into());
            }
            name
        }
    };
    let recorded = || recorded_namespace(&processes, service, target);
    Ok((bus(service), arguments.namespace.clone().or_else(recorded)))
}

/// The namespace of the service's latest process that had a broker with addresses for this target.
fn recorded_namespace(processes: &[Process], service: &str, target: &str) -> Option<String> {
    let own = processes.iter().filter(|it| it.service == service);
    let mut targets = own.flat_map(|process| &process.description.targets);
    let latest = targets.rfind(|it| it.name == target && !it.broker.addresses.is_empty());
    latest?.broker.namespace.clone()
}
