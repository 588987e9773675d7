//! Shows the start page: the problems of the service, and where its events are.

use axum::response::Response;
use maud::html;

use crate::{
    admin::{Activity, Admin, Component, DeadLetterCause, MessageState, Replay, ServerInfo},
    dashboard::{
        components::{
            consumers, curves, links, mark::Mark, path, problems, replays, totals,
            verdict::HealthVerdict,
        },
        frame::{Frame, Page, Section},
        state::App,
        text::{counted, prose},
    },
    health::{Problem, ProblemKind},
};

/// The data that the start page reads in addition to the `Overview`, which the [`Frame`] reads for every page. A part
/// that cannot be read is left out, so that the page still shows the problems.
#[derive(Default)]
struct OverviewDetails {
    activity: Option<Vec<Activity>>,
    causes: Option<Vec<DeadLetterCause>>,
    replays: Vec<Replay>,
    servers: Vec<ServerInfo>,
}

pub(in crate::dashboard) async fn get(app: App, frame: Frame) -> Response {
    let details = match frame.database_error() {
        None => load(&app.admin, &frame).await,
        Some(_) => OverviewDetails::default(),
    };
    frame.render(&page(&frame, &details))
}

async fn load(admin: &Admin, frame: &Frame) -> OverviewDetails {
    let is_broker_down = frame
        .overview
        .problems
        .iter()
        .any(|problem| problem.kind() == ProblemKind::Broker);
    let servers = async {
        // The overview has already waited for the unavailable broker. Asking again would add another time-out.
        if is_broker_down {
            return None;
        }
        admin.servers().await.ok()
    };
    let causes = consumers::causes(admin, &frame.overview);
    let (activity, causes, replays, servers) =
        tokio::join!(admin.activity(), causes, admin.replays(), servers);
    OverviewDetails {
        activity: activity.ok(),
        causes,
        replays: replays.unwrap_or_default(),
        servers: servers.into_iter().flatten().collect(),
    }
}

fn page(frame: &Frame, details: &OverviewDetails) -> Page {
    let urls = frame.urls();
    let overview = &frame.overview;
    let activity = details.activity.as_deref();
    let causes = details.causes.as_deref();
    let verdict = match overview.problems.split_first() {
        Some((worst, others)) => verdict_with_problems(frame, worst, others, causes),
        None => verdict_without_problems(frame),
    };
    let backlog = totals::outbox(overview)
        .zip(totals::all_backlogs(overview))
        .map(|(outbox, consumers)| outbox + consumers);
    let since = overview.problems.first().and_then(Problem::since);
    let warnings: Vec<_> = details
        .servers
        .iter()
        .flat_map(|server| &server.warnings)
        .collect();
    let versions: Vec<_> = details
        .servers
        .iter()
        .map(|server| &*server.version)
        .filter(|version| !version.is_empty())
        .collect();
    let main = html! {
        section #verdict.verdict { (verdict.content) }
        (replays::recent(&frame.user, &details.replays))
        (path::section(urls, overview, activity))
        @if let Some(activity) = activity {
            (curves::section(activity, None, backlog, since))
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
    Page::new(Section::Overview, verdict.title, main)
}

fn verdict_with_problems(
    frame: &Frame,
    worst: &Problem,
    others: &[Problem],
    causes: Option<&[DeadLetterCause]>,
) -> HealthVerdict {
    let consumer = match worst.component() {
        Some(Component::Consumer(name)) => frame.overview.consumer(&name),
        _ => None,
    };
    let facts = consumer.map(|consumer| consumers::facts(frame.urls(), consumer, causes));
    let all = &frame.overview.problems;
    let count = match all.iter().filter(|problem| !problem.is_notice()).count() {
        0 => counted(all.len() as u64, "notice"),
        count => counted(count as u64, "problem"),
    };
    let content = html! {
        @if worst.is_notice() {
            p.count { "No action is needed. " (count) ":" }
        } @else if !others.is_empty() {
            p.count { (count) ". The worst:" }
        }
        (problems::list(&frame.user, worst, &others.iter().collect::<Vec<_>>(), &facts.unwrap_or_default()))
    };
    let title = if others.is_empty() && !worst.is_notice() {
        problems::title(worst)
    } else {
        format!("{count}: {}", problems::title(worst))
    };
    HealthVerdict { title, content }
}

/// A number of messages that retry or run long. Such messages are not a problem yet, but can be the first sign of one.
struct EarlyWarning {
    state: MessageState,
    count: u64,
    noun: &'static str,
}

fn verdict_without_problems(frame: &Frame) -> HealthVerdict {
    let mut warnings = vec![
        EarlyWarning {
            state: MessageState::Retrying,
            count: totals::retrying(&frame.overview).unwrap_or_default(),
            noun: "retrying message",
        },
        EarlyWarning {
            state: MessageState::Running,
            count: totals::long_running(&frame.overview, None),
            noun: "long-running message",
        },
    ];
    warnings.retain(|warning| warning.count > 0);
    let (mark, title) = match warnings.first() {
        None => (Mark::Healthy, "All is well".to_owned()),
        Some(warning) => (Mark::Late, counted(warning.count, warning.noun)),
    };
    let content = html! {
        div.lead {
            div {
                h1 { i class=(mark) {} " " (title) }
                p {
                    "Nothing is dead, stuck or late" @if !warnings.is_empty() { " yet" } ". "
                    @for EarlyWarning { state, .. } in &warnings {
                        a href=(links::to_messages(frame.urls(), *state, "")) { "See the " (state) " messages" } ". "
                    }
                }
            }
        }
    };
    HealthVerdict { title, content }
}
