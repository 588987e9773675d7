//! Implements `outbox check`, which reports the problems, missing permissions and unsafe settings of the servers.

use serde_json::json;

use super::{
    exit::CommandOutcome,
    output::{
        note,
        text::{good, plain, warning},
    },
    problems,
    session::CommandSession,
};
use crate::{causes::with_causes, health::ProblemKind};

pub(crate) async fn run(session: &CommandSession<'_>) -> CommandOutcome {
    let CommandSession { admin, out, .. } = session;
    let found = session.overview().await.problems;
    for problem in &found {
        out.json(&problems::to_json(problem, session.program));
        problems::show(session, problem);
    }
    // The checks of permissions and settings are skipped if a lock blocks the database, or if a server cannot be read.
    // Each check would only wait for its time-out.
    let is_blocked = found
        .iter()
        .any(|problem| problem.kind() == ProblemKind::DatabaseWait && !problem.is_notice());
    if is_blocked || problems::check_known(&found).is_err() {
        return CommandOutcome::ProblemsFound;
    }
    let unchecked = |error| vec![format!("cannot be checked: {}", with_causes(&error))];
    let permissions = admin.check_permissions().await.unwrap_or_else(unchecked);
    let servers = admin.servers().await;
    let settings = servers.map_or_else(unchecked, |servers| {
        servers.map(|server| server.warnings).concat()
    });
    for (code, warnings) in [
        ("permissions", &permissions),
        ("server-settings", &settings),
    ] {
        for text in warnings {
            out.json(&json!({ "code": code, "severity": "notice", "summary": text }));
            out.line(warning(code) + plain(format!(" (notice): {text}")));
        }
    }
    if found.iter().any(|problem| !problem.is_notice()) {
        return CommandOutcome::ProblemsFound;
    }
    if found.is_empty() && permissions.is_empty() && settings.is_empty() {
        note(good("no problems"));
    } else {
        note("no problems now, but read the notices above");
    }
    CommandOutcome::Success
}
