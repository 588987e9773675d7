//! Implements `outbox consumers`, which lists the consumers or shows one consumer in detail.

use std::collections::BTreeMap;

use outbox_core::{
    Problem,
    store::{Component, HandlerDescription},
};
use outbox_seaorm::admin::{
    ConsumerOverview, HandlerStatistics, LastHandled, MessageFilter, MessageState, Overview,
};
use serde_json::{Value, json};

use super::{
    error::CommandError,
    messages,
    output::{
        Output, format, note,
        text::{Text, bad, good, optional, plain, warning},
    },
    problems,
    session::CommandSession,
};

const LATEST_FAILURES: u32 = 5;

pub(crate) async fn list(session: &CommandSession<'_>) -> Result<(), CommandError> {
    let overview = session.overview().await;
    for consumer in &overview.consumers {
        session
            .out
            .json(&to_json(&overview, consumer, session.program));
    }
    show_table(&overview, session.out);
    problems::check_known(&overview.problems)?;
    if overview.consumers.is_empty() {
        note("no consumers");
    }
    let unread = session.admin.subjects_without_consumer().await?;
    if !unread.is_empty() {
        note(format!(
            "published subjects without a consumer: {}",
            unread.join(", ")
        ));
    }
    Ok(())
}

pub(crate) async fn show(session: &CommandSession<'_>, name: &str) -> Result<(), CommandError> {
    let mut filter = MessageFilter::for_consumer(name);
    filter.limit = LATEST_FAILURES;
    // This call comes first, because it refuses an unknown name and suggests a similar one.
    let retrying = session
        .admin
        .messages(MessageState::Retrying, &filter)
        .await?;
    let overview = session.overview().await;
    let out = session.out;
    let Some(consumer) = overview.consumer(name) else {
        problems::check_known(&overview.problems)?;
        return Err(CommandError::not_found(format!(
            "consumer `{name}` was removed, and has only dead letters"
        )));
    };
    let last = session.admin.last_message(name).await?;
    let mut object = to_json(&overview, consumer, session.program);
    let statistics = session.admin.handler_statistics(name).await?;
    object["last_message"] = json!(last);
    object["last_hour"] = json!(statistics);
    out.json(&object);
    out.table(HEADER, [row(&overview, consumer)]);
    out.line("");
    let received = last
        .received
        .map_or("not recorded".to_owned(), format::relative);
    out.fields([
        ("last received", plain(received)),
        ("last handled", describe(last.handled)),
    ]);
    if let Some(description) = &consumer.description {
        let limits = description.limits();
        out.line("");
        out.fields([
            (
                "stream",
                optional(consumer.progress.as_ref().map(|progress| &progress.stream)),
            ),
            ("subjects", plain(description.subjects.join(", "))),
            (
                "ordered",
                plain(if description.ordered { "yes" } else { "no" }),
            ),
            ("concurrency", plain(description.concurrency)),
            (
                "limits",
                optional((!limits.is_empty()).then(|| limits.join(", "))),
            ),
            ("ack wait", plain(format::duration(description.ack_wait))),
        ]);
        out.line("");
        show_handlers(&description.handlers, &statistics, out);
    }
    if !retrying.is_empty() {
        out.line("");
        messages::show_table(MessageState::Retrying, &retrying, out);
    }
    for problem in problems_of(&overview, consumer) {
        out.line("");
        problems::show(session, &problem);
    }
    problems::check_known(&overview.problems)
}

fn show_handlers(
    handlers: &[HandlerDescription],
    statistics: &BTreeMap<String, HandlerStatistics>,
    out: &Output,
) {
    let rows = handlers.iter().map(|handler| {
        let last_hour = statistics.get(&handler.name);
        [
            plain(handler.takes()),
            plain(handler.max_attempts),
            plain(format::duration(handler.timeout)),
            plain(last_hour.map_or(0, |hour| hour.calls)),
            plain(last_hour.map_or(0, |hour| hour.failures)),
            optional(last_hour.map(|hour| format::duration(hour.mean))),
            optional(last_hour.map(|hour| format::duration(hour.longest))),
        ]
    });
    out.table(
        [
            "HANDLER",
            "MAX ATTEMPTS",
            "TIME-OUT",
            "CALLS IN 1 H",
            "FAILURES",
            "MEAN",
            "LONGEST",
        ],
        rows,
    );
}

fn describe(last_handled: LastHandled) -> Text {
    plain(match last_handled {
        LastHandled::At(at) => format::relative(at),
        LastHandled::NotSince(at) => format!(
            "none since {}; older ones were not searched",
            format::time(at)
        ),
        LastHandled::NoRecord => "not recorded".to_owned(),
    })
}

const HEADER: [&str; 7] = [
    "CONSUMER",
    "STATE",
    "PENDING",
    "ACK PENDING",
    "RETRYING",
    "OLDEST",
    "PROCESSES",
];

pub(crate) fn show_table(overview: &Overview, out: &Output) {
    out.table(
        HEADER,
        overview
            .consumers
            .iter()
            .map(|consumer| row(overview, consumer)),
    );
}

fn row(overview: &Overview, consumer: &ConsumerOverview) -> [Text; 7] {
    let progress = consumer.progress.as_ref();
    let known = |count: Option<u64>| count.map_or_else(|| plain("?"), plain);
    let state = match problems_of(overview, consumer).first() {
        Some(problem) => problems::code(problem),
        None if consumer.processes == 0 => warning("stopped"),
        None if progress.is_none() => bad("unknown"),
        None => good("running"),
    };
    let pending = match progress {
        Some(progress) if consumer.is_backlog_capped() => plain(format!("{}+", progress.pending)),
        _ => known(progress.map(|progress| progress.pending)),
    };
    [
        plain(&consumer.name),
        state,
        pending,
        known(progress.map(|progress| progress.ack_pending)),
        known(progress.map(|_| consumer.retrying)),
        progress.map_or_else(
            || plain("?"),
            |progress| optional(progress.oldest.map(format::duration)),
        ),
        plain(consumer.processes),
    ]
}

fn problems_of(overview: &Overview, consumer: &ConsumerOverview) -> Vec<Problem> {
    let component = Component::Consumer(consumer.name.clone());
    overview.problems_of(&component).cloned().collect()
}

fn to_json(overview: &Overview, consumer: &ConsumerOverview, program: &str) -> Value {
    let mut object = json!(consumer);
    let found = problems_of(overview, consumer);
    object["problems"] = found
        .iter()
        .map(|problem| problems::to_json(problem, program))
        .collect();
    object
}
