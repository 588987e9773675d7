//! The problems of a service, and where its events are.

use axum::response::Response;
use maud::{Markup, html};

use crate::{
    admin::{Activity, Admin, Component, DeadLetterCause, MessageState, Replay, ServerInfo},
    dashboard::{
        components::{consumers, curves, links, path, problems, replays, totals},
        frame::{Frame, Page, Section},
        state::App,
        text::{counted, prose},
    },
    health::{Problem, ProblemKind},
};

/// The parts beside the problems. The page is shown without those that cannot be read.
#[derive(Default)]
struct Details {
    activity: Option<Vec<Activity>>,
    causes: Option<Vec<DeadLetterCause>>,
    replays: Vec<Replay>,
    servers: Vec<ServerInfo>,
}

pub(in crate::dashboard) async fn get(app: App, frame: Frame) -> Response {
    let details = match frame.database_error() {
        None => load(&app.admin, &frame).await,
        Some(_) => Details::default(),
    };
    frame.render(&page(&frame, &details))
}

async fn load(admin: &Admin, frame: &Frame) -> Details {
    let servers = async {
        // An unavailable broker would delay the page by another time-out.
        if frame
            .overview
            .problems
            .iter()
            .any(|it| it.kind() == ProblemKind::Broker)
        {
            return None;
        }
        admin.servers().await.ok()
    };
    let causes = consumers::causes(admin, &frame.overview);
    let (activity, causes, replays, servers) =
        tokio::join!(admin.activity(), causes, admin.replays(), servers);
    Details {
        activity: activity.ok(),
        causes,
        replays: replays.unwrap_or_default(),
        servers: servers.into_iter().flatten().collect(),
    }
}

fn page(frame: &Frame, details: &Details) -> Page {
    let (urls, overview) = (frame.urls(), &frame.overview);
    let (activity, causes) = (details.activity.as_deref(), details.causes.as_deref());
    let (title, verdict) = match overview.problems.split_first() {
        Some((worst, others)) => trouble(frame, worst, others, causes),
        None => calm(frame),
    };
    let backlog = totals::outbox(overview).zip(totals::all_backlogs(overview));
    let since = overview.problems.first().and_then(Problem::since);
    let warnings: Vec<_> = details
        .servers
        .iter()
        .flat_map(|server| &server.warnings)
        .collect();
    let versions = details.servers.iter().map(|server| &*server.version);
    let versions: Vec<_> = versions.filter(|version| !version.is_empty()).collect();
    let main = html! {
        section #verdict.verdict { (verdict) }
        (replays::recent(&frame.user, &details.replays))
        (path::section(urls, overview, activity))
        @if let Some(activity) = activity {
            (curves::section(activity, None, backlog.map(|(outbox, consumers)| outbox + consumers), since))
        }
        @if !overview.consumers.is_empty() { (consumers::table(urls, overview, activity, causes)) }
        @if !warnings.is_empty() {
            section #settings {
                h2 { "Settings to correct" }
                ul.warnings { @for warning in warnings { li { i.mark.late {} " " (prose(warning)) } } }
            }
        }
        @if !versions.is_empty() { p.soft { small { (versions.join(", ")) } } }
    };
    Page::new(Section::Overview, title, main)
}

fn trouble(
    frame: &Frame,
    worst: &Problem,
    others: &[Problem],
    causes: Option<&[DeadLetterCause]>,
) -> (String, Markup) {
    let consumer = match worst.component() {
        Some(Component::Consumer(name)) => frame.overview.consumer(&name),
        _ => None,
    };
    let facts = consumer.map(|consumer| consumers::facts(frame.urls(), consumer, causes));
    let all = &frame.overview.problems;
    let count = match all.iter().filter(|it| !it.is_notice()).count() {
        0 => counted(all.len() as u64, "notice"),
        count => counted(count as u64, "problem"),
    };
    let verdict = html! {
        @if worst.is_notice() { p.count { "No action is needed. " (count) ":" } }
        @else if !others.is_empty() { p.count { (count) ". The worst:" } }
        (problems::list(&frame.user, worst, &others.iter().collect::<Vec<_>>(), &facts.unwrap_or_default()))
    };
    match others {
        [] if !worst.is_notice() => (problems::title(worst), verdict),
        _ => (format!("{count}: {}", problems::title(worst)), verdict),
    }
}

/// Messages that retry or run long are no problem yet, but they can be the first sign of one.
fn calm(frame: &Frame) -> (String, Markup) {
    let overview = &frame.overview;
    let signs = [
        (
            MessageState::Retrying,
            totals::retrying(overview).unwrap_or_default(),
            "retrying message",
        ),
        (
            MessageState::Running,
            totals::running(overview, None),
            "long-running message",
        ),
    ];
    let signs: Vec<_> = signs
        .into_iter()
        .filter(|(_, count, _)| *count > 0)
        .collect();
    let (mark, title) = match signs.first() {
        None => ("mark", "All is well".to_owned()),
        Some((_, count, noun)) => ("mark late", counted(*count, noun)),
    };
    let verdict = html! {
        div.lead {
            div {
                h1 { i class=(mark) {} " " (title) }
                p {
                    "Nothing is dead, stuck or late" @if !signs.is_empty() { " yet" } ". "
                    @for (state, ..) in &signs { a href=(links::to_messages(frame.urls(), *state, "")) { "See the " (state) " messages" } ". " }
                }
            }
        }
    };
    (title, verdict)
}
