//! Implements `outbox processes`, which lists the processes of the service.

use outbox_core::store::Process;
use serde_json::json;

use super::{
    error::CommandError,
    output::{
        format,
        text::{Text, bad, dim, good, optional, plain},
    },
    problems,
    selection::Limit,
    session::CommandSession,
};

pub(crate) async fn list(session: &CommandSession<'_>, limit: &Limit) -> Result<(), CommandError> {
    let mut processes = session.processes().await?;
    let out = session.out;
    // The live processes come first. The sort is stable, so each of the two groups begins with its latest process.
    processes.reverse();
    processes.sort_by_key(|process| !process.is_live());
    limit.show(&processes, "processes", |processes| {
        for process in processes {
            let mut object = json!(process);
            object["live"] = process.is_live().into();
            out.json(&object);
        }
        out.table(
            [
                "HOST",
                "STATE",
                "VERSION",
                "STARTED",
                "HEARTBEAT",
                "RELAYS",
                "CONSUMERS",
                "PROBLEM",
            ],
            processes.iter().map(row),
        );
    });
    Ok(())
}

fn row(process: &Process) -> [Text; 8] {
    let description = &process.description;
    let joined = |names: Vec<&str>| optional((!names.is_empty()).then(|| names.join(", ")));
    let relays = description.targets.iter().filter(|target| target.relay);
    let shared = description.consumers.iter().map(|consumer| &*consumer.name);
    let per_instance: Vec<_> = description
        .instance_consumers
        .iter()
        .map(|consumer| format!("{} (every instance)", consumer.name))
        .collect();
    let current = process
        .status
        .problems
        .first()
        .filter(|_| process.is_live());
    [
        plain(&description.host),
        match (process.is_live(), process.stopped) {
            (true, _) => good("running"),
            (false, true) => dim("stopped"),
            (false, false) => bad("lost"),
        },
        optional(description.version.as_ref()),
        plain(format::time(process.started_at)),
        plain(format!("{} ago", format::duration(process.heartbeat_age))),
        joined(relays.map(|target| &*target.name).collect()),
        joined(
            shared
                .chain(per_instance.iter().map(String::as_str))
                .collect(),
        ),
        match current {
            Some(problem) => problems::code(problem) + plain(format!(": {problem}")),
            None => optional(
                process
                    .last_error
                    .as_ref()
                    .map(|error| format!("earlier: {error}")),
            ),
        },
    ]
}
