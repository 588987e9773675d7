//! `outbox check`.

use serde_json::json;

use super::{
    exit::Status,
    output::{
        note,
        text::{good, plain, warning},
    },
    problems,
    session::Session,
};
use crate::{causes::with_causes, health::ProblemKind};

pub(crate) async fn run(session: &Session<'_>) -> Status {
    let Session { admin, out, .. } = session;
    let found = session.overview().await.problems;
    for problem in &found {
        out.json(&problems::to_json(problem, session.program));
        problems::show(session, problem);
    }
    // Each further request would wait for its time-out.
    let is_blocked = found
        .iter()
        .any(|it| it.kind() == ProblemKind::DatabaseWait && !it.is_notice());
    if is_blocked || problems::check_known(&found).is_err() {
        return Status::ProblemsFound;
    }
    let unchecked = |error| vec![format!("cannot be checked: {}", with_causes(&error))];
    let permissions = admin.check_permissions().await.unwrap_or_else(unchecked);
    let servers = admin.servers().await;
    let settings = servers.map_or_else(unchecked, |servers| servers.map(|it| it.warnings).concat());
    for (code, warnings) in [
        ("permissions", &permissions),
        ("server-settings", &settings),
    ] {
        for text in warnings {
            out.json(&json!({ "code": code, "severity": "notice", "summary": text }));
            out.line(warning(code) + plain(format!(" (notice): {text}")));
        }
    }
    if found.iter().any(|it| !it.is_notice()) {
        return Status::ProblemsFound;
    }
    match found.is_empty() && permissions.is_empty() && settings.is_empty() {
        true => note(good("no problems")),
        false => note("no problems now, but read the notices above"),
    }
    Status::Success
}
