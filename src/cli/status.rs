//! Implements `outbox status`, which prints the overview, and `outbox watch`, which repeats it.

use std::time::{Duration, SystemTime};

use outbox_core::store::{Backlog, HeldReason};
use outbox_seaorm::admin::{Overview, TargetOverview};
use serde_json::{Value, json};

use super::{
    consumers,
    error::CommandError,
    output::{
        format,
        text::{Text, bad, bold, good, optional, plain, warning},
    },
    problems,
    session::CommandSession,
};

const INTERVAL: Duration = Duration::from_secs(2);

pub(crate) async fn run(session: &CommandSession<'_>) -> Result<(), CommandError> {
    let overview = session.overview().await;
    show(session, &overview);
    problems::check_known(&overview.problems)
}

pub(crate) async fn watch(session: &CommandSession<'_>) {
    loop {
        let overview = session.overview().await;
        session.out.clear();
        session.out.line(format::time(SystemTime::now()));
        show(session, &overview);
        if session.out.is_closed() {
            return;
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

fn show(session: &CommandSession<'_>, overview: &Overview) {
    let out = session.out;
    let found = overview.problems.iter();
    let mut object = json!(overview);
    object["database"] = json!(session.connections.database);
    object["problems"] = found
        .map(|problem| problems::to_json(problem, session.program))
        .collect::<Value>();
    out.json(&object);

    out.line(bold(session.describe(&overview.processes)));
    out.line("");
    if overview.problems.is_empty() {
        out.line(good("no problems"));
    }
    for problem in &overview.problems {
        problems::show(session, problem);
    }
    // An overview without targets means that the database could not be read, so there are no counts of outboxes or
    // consumers to print.
    if overview.targets.is_empty() {
        return;
    }
    out.line("");
    out.table(
        [
            "TARGET",
            "PENDING",
            "OLDEST",
            "RETRYING",
            "BLOCKED",
            "SCHEDULED",
            "DEAD",
            "RELAY",
        ],
        overview.targets.iter().map(row),
    );
    out.line("");
    consumers::show_table(overview, out);
    out.line(match overview.dead_messages {
        Some(count @ Backlog::COUNT_LIMIT..) => {
            plain(format!("consumers have at least {count} dead letters"))
        }
        Some(count) => plain(format!(
            "consumers have {}",
            format::count(count, "dead letter")
        )),
        None => plain("dead letters of consumers: ") + bad("unknown"),
    });
}

fn row(target: &TargetOverview) -> [Text; 8] {
    let backlog = &target.backlog;
    let count = |count| match count {
        Backlog::COUNT_LIMIT.. => plain(format!("{count}+")),
        _ => plain(count),
    };
    let relay = match (&target.paused, &backlog.relay) {
        (Some(pause), _) => warning(format!("paused by {}", pause.operator)),
        (None, None) => bad("no leader"),
        (None, Some(leader)) => plain(format!(
            "{}: {} in the last minute",
            leader.process,
            format::count(leader.per_minute.into(), "event")
        )),
    };
    [
        plain(&target.name),
        count(backlog.pending),
        optional(backlog.oldest_age.map(format::duration)),
        count(backlog.held(HeldReason::Retrying)),
        count(backlog.held(HeldReason::Blocked)),
        count(backlog.held(HeldReason::Scheduled)),
        count(backlog.held(HeldReason::Dead)),
        relay,
    ]
}
