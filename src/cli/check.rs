//! `outbox check`.

use std::path::Path;

use outbox::{BoxError, Broker, Part, Problem};
use outbox_core::broker::Owner;
use serde_json::json;
use uuid::Uuid;

use crate::{
    Desk, Done,
    contract::{Subjects, subjects},
    output::{line, moment},
    with_causes,
};

pub(crate) async fn run(
    desk: &Desk,
    broker: &Result<impl Broker, BoxError>,
    contract: Option<&Path>,
) -> Result<Done, BoxError> {
    if contract.is_some() && desk.nats_url.is_none() {
        return Err("`--contract` checks the rights in NATS: set NATS_URL".into());
    }
    let (mut well, mut warnings) = (true, 0);
    let problems = match broker {
        Ok(broker) => desk.bus.overview(broker).await.problems,
        Err(error) => {
            well = false;
            let (problem, remedy) = (with_causes(error.as_ref()), "Check NATS_URL and its user.");
            desk.out.write(
                || json!({ "code": "broker", "problem": problem, "remedy": remedy }),
                || format!("broker: {}\n    {remedy}", line(&problem)),
            )?;
            desk.bus.overview(&desk.bus.broker()).await.problems
        }
    };
    for problem in problems {
        well = false;
        let Problem {
            code,
            text,
            error,
            remedy,
            ..
        } = &problem;
        let since = problem.since.map(moment);
        let command = command(&problem);
        desk.out.write(
            || json!({ "code": code, "problem": text, "error": error, "since": since, "remedy": remedy, "command": command }),
            || {
                let since = since.as_ref().map_or_else(String::new, |since| format!(", since {since}"));
                let command = command.as_ref().map_or_else(String::new, |command| format!("\n    {command}"));
                let error = error.as_ref().map_or_else(String::new, |error| format!("\n    {}", line(error)));
                format!("{code}: {}{since}{error}\n    {remedy}{command}", line(text))
            },
        )?;
    }
    if let (Some(contract), Ok(broker)) = (contract, broker) {
        let Subjects { publishes, reads } = subjects(contract)?;
        // Only the names of the service's consumers and dead letters matter here.
        let broker = broker.owned_by(&Owner {
            service: desk.bus.service().to_owned(),
            installation: Uuid::nil(),
            database: String::new(),
        });
        for right in broker.missing_rights(&publishes, &reads).await? {
            well = false;
            let remedy = "The service of this contract needs it.";
            desk.out.write(
                || json!({ "code": "contract", "problem": right, "remedy": remedy }),
                || format!("contract: {}\n    {remedy}", line(&right)),
            )?;
        }
    }
    for right in desk.bus.missing_rights().await.unwrap_or_default() {
        warnings += 1;
        let remedy = "Grant it, if the service uses this user.";
        desk.out.write(
            || json!({ "code": "rights", "problem": right, "remedy": remedy }),
            || format!("rights: {}\n    {remedy}", line(&right)),
        )?;
    }
    if let Ok(broker) = broker {
        // Without the right to ask, nothing is said.
        let servers = desk.bus.servers(broker).await.unwrap_or_default();
        for hazard in servers.iter().flat_map(|server| &server.hazards) {
            warnings += 1;
            desk.out.write(
                || json!({ "code": "settings", "problem": hazard }),
                || format!("settings: {}", line(hazard)),
            )?;
        }
    }
    if !well {
        return Ok(Done::ProblemsFound);
    }
    match warnings {
        0 => eprintln!("no problems"),
        _ => eprintln!("nothing is wrong now, but look at the lines above"),
    }
    Ok(Done::Well)
}

/// What shows more, or does what the remedy says.
fn command(problem: &Problem) -> Option<String> {
    let part = match &problem.part {
        Some(Part::Consumer(name)) => line(name),
        _ => "--relay".to_owned(),
    };
    Some(match problem.code {
        "dead-events" if problem.remedy.contains("release") => {
            "outbox dead list, then outbox dead release LETTER".to_owned()
        }
        "dead-messages" | "dead-events" => "outbox dead causes".to_owned(),
        "gives-up-everything" => format!("outbox pause {part} --why REASON"),
        "late" | "refused" => "outbox held".to_owned(),
        "paused" => format!("outbox resume {part}"),
        "behind" | "unread-consumer" => "outbox status".to_owned(),
        _ => return None,
    })
}
