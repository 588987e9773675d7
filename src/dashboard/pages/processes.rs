//! The processes of all services in the database, and the relays.

use axum::response::Response;
use maud::{Markup, html};

use crate::{
    admin::{Action, Component, MessageState, Process, TargetOverview},
    dashboard::{
        components::{buttons::button, links, problems, totals},
        frame::{Frame, Page, Section},
        state::App,
        text::{ago, capped, prose, rough},
    },
};

pub(in crate::dashboard) async fn get(app: App, frame: Frame) -> Response {
    frame
        .show(async { Ok(page(&frame, app.admin.processes().await?)) })
        .await
}

fn page(frame: &Frame, mut processes: Vec<Process>) -> Page {
    let service = &frame.overview.service;
    processes.reverse();
    processes.sort_by_key(|process| (process.service != *service, !process.is_live()));
    let title = match processes
        .iter()
        .filter(|it| it.is_live() && it.service == *service)
        .count()
    {
        0 => format!("No process runs {service}"),
        1 => format!("1 process runs {service}"),
        count => format!("{count} processes run {service}"),
    };
    let running = totals::running(&frame.overview, None);
    let main = html! {
        section.verdict {
            h1 { (title) }
            p {
                "Each process sends a heartbeat every 20 seconds. Processes that have ended stay here for an hour. "
                @if running > 0 { a href=(links::to_messages(frame.urls(), MessageState::Running, "")) { "See the running messages" } }
            }
        }
        section #processes {
            table {
                caption { "Processes" }
                thead {
                    tr {
                        th scope="col" { "Host" }
                        th scope="col" { "State" }
                        @for name in ["Started", "Relay", "Consumers"] { th.more scope="col" { (name) } }
                    }
                }
                tbody { @for process in &processes { (process_row(frame, process)) } }
            }
        }
        section #relays {
            table {
                caption { "Relays" }
                thead { tr { th scope="col" { "Target" } th scope="col" { "Leader" } th.number.more scope="col" { "Pending" } td {} } }
                tbody { @for target in &frame.overview.targets { (relay_row(frame, target)) } }
            }
        }
    };
    Page::new(Section::Processes, title, main)
}

fn process_row(frame: &Frame, process: &Process) -> Markup {
    let description = &process.description;
    let is_own = process.service == frame.overview.service;
    let problems = process.status.problems.iter().filter(|_| process.is_live());
    let role = |target: &str| {
        let target = frame.overview.targets.iter().find(|it| it.name == target);
        match target.and_then(|it| it.backlog.relay.as_ref()) {
            _ if !process.is_live() => "ended",
            Some(leader) if leader.process == description.host => "leader",
            _ => "standby",
        }
    };
    html! {
        tr id=(process.id) {
            th scope="row" {
                (description.host) br;
                small { (process.service) " " (description.version.as_deref().unwrap_or_default()) " with outbox " (description.outbox_version) }
            }
            td.text {
                @if process.stopped { i.mark.none {} " stopped " (rough(process.heartbeat_age)) " ago" }
                @else if !process.is_live() { i.mark.stuck {} " no heartbeat for " (rough(process.heartbeat_age)) }
                @else {
                    i class=(problems.clone().next().map_or("mark", problems::mark)) {} " runs, last heartbeat " (rough(process.heartbeat_age)) " ago"
                }
                @for problem in problems.clone() { p { (prose(&problem.to_string())) } }
                @if let Some(error) = &process.last_error && problems.count() == 0 { p.soft { "Its last problem: " (prose(error)) } }
            }
            td.more { (ago(process.started_at)) }
            td.more { @for target in description.targets.iter().filter(|it| it.relay) { p { (target.name) ": " (role(&target.name)) } } }
            td.more {
                @for (index, consumer) in description.consumers.iter().enumerate() {
                    @if index > 0 { ", " }
                    @if is_own { (links::consumer(frame.urls(), Some(&consumer.name))) } @else { (consumer.name) }
                }
                @for consumer in &description.instance_consumers { p { (consumer.name) " (every instance)" } }
            }
        }
    }
}

fn relay_row(frame: &Frame, target: &TargetOverview) -> Markup {
    let component = Component::Relay(target.name.clone());
    let mark = frame
        .overview
        .problems_of(&component)
        .next()
        .map(problems::mark);
    let action = match target.paused {
        Some(_) => Action::Resume(component.clone()),
        None => Action::Pause(component.clone()),
    };
    html! {
        tr {
            th.text scope="row" { (target.name) @if let Some(broker) = &target.broker { br; small.more { (prose(&broker.to_string())) } } }
            td {
                @match (&target.paused, &target.backlog.relay) {
                    (Some(pause), _) => { i.mark.paused {} " paused by " (pause.operator) " " (ago(pause.at)) }
                    (_, Some(leader)) => { i class=(mark.unwrap_or("mark")) {} " " (leader.process) ", elected " (ago(leader.since)) }
                    _ => { i class=(mark.unwrap_or("mark none")) {} " none" }
                }
            }
            td.number.more { (capped(Some(target.backlog.pending))) }
            td.right { (button(&frame.user, &action, &problems::label(&action))) }
        }
    }
}
