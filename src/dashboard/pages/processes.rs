//! Shows the processes of all services in the database, and the relay of each target.

use axum::response::Response;
use maud::{Html, html};

use crate::{
    admin::{Action, Component, MessageState, Process, TargetOverview},
    dashboard::{
        components::{buttons::button, links, mark::Mark, problems, totals},
        frame::{Frame, Page, Section},
        state::App,
        text::{ago, capped, prose, rough},
    },
};

pub(in crate::dashboard) async fn get(app: App, frame: Frame) -> Response {
    let load = async {
        let processes = app.admin.processes().await?;
        Ok(page(&frame, processes))
    };
    frame.show(load).await
}

fn page(frame: &Frame, mut processes: Vec<Process>) -> Page {
    let service = &frame.overview.service;
    // The processes of this service come first, and live processes come before ended ones. The sort is stable, so
    // within each group the process that started last comes first.
    processes.reverse();
    processes.sort_by_key(|process| (process.service != *service, !process.is_live()));
    let live_count = processes
        .iter()
        .filter(|process| process.is_live() && process.service == *service)
        .count();
    let title = match live_count {
        // A process can run without a heartbeat, for example while the database is read-only.
        0 => format!("No process of {service} sends heartbeats"),
        1 => format!("1 process runs {service}"),
        count => format!("{count} processes run {service}"),
    };
    let running = totals::long_running(&frame.overview, None);
    let main = html! {
        section.verdict {
            h1 { (title) }
            p {
                "Each process sends a heartbeat every 20 seconds. Processes that have ended stay here for an hour. "
                @if running > 0 {
                    a href=(links::to_messages(frame.urls(), MessageState::Running, "")) { "See the running messages" }
                }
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
                thead {
                    tr {
                        th scope="col" { "Target" }
                        th scope="col" { "Leader" }
                        th.number.more scope="col" { "Pending" }
                        td {}
                    }
                }
                tbody { @for target in &frame.overview.targets { (relay_row(frame, target)) } }
            }
        }
    };
    Page::new(Section::Processes, title, main)
}

fn process_row(frame: &Frame, process: &Process) -> Html {
    let description = &process.description;
    let is_of_this_service = process.service == frame.overview.service;
    html! {
        tr id=(process.id) {
            th scope="row" {
                (description.host) br;
                small {
                    (process.service) " " (description.version.as_deref().unwrap_or_default())
                    " with outbox " (description.outbox_version)
                }
            }
            td.text { (process_state(process)) }
            td.more { (ago(process.started_at)) }
            td.more {
                @for target in description.targets.iter().filter(|target| target.relay) {
                    p { (target.name) ": " (relay_role(frame, process, &target.name)) }
                }
            }
            td.more {
                @for (index, consumer) in description.consumers.iter().enumerate() {
                    @if index > 0 { ", " }
                    // Only the consumers of this service have a page in this dashboard.
                    @if is_of_this_service {
                        (links::consumer(frame.urls(), Some(&consumer.name)))
                    } @else {
                        (consumer.name)
                    }
                }
                @for consumer in &description.instance_consumers { p { (consumer.name) " (every instance)" } }
            }
        }
    }
}

fn process_state(process: &Process) -> Html {
    // The problems in the last heartbeat of an ended process are out of date.
    let problems: &[_] = if process.is_live() {
        &process.status.problems
    } else {
        &[]
    };
    let heartbeat_age = rough(process.heartbeat_age);
    html! {
        @if process.stopped {
            i.mark.none {} " stopped " (heartbeat_age) " ago"
        } @else if !process.is_live() {
            i.mark.stuck {} " no heartbeat for " (heartbeat_age)
        } @else {
            i class=(problems.first().map_or(Mark::Healthy, problems::mark)) {}
            " runs, last heartbeat " (heartbeat_age) " ago"
        }
        @for problem in problems { p { (prose(&problem.to_string())) } }
        @if problems.is_empty() && let Some(error) = &process.last_error {
            p.soft { "Its last problem: " (prose(error)) }
        }
    }
}

/// Returns the role that a process has in the relay of the target `target_name`.
fn relay_role(frame: &Frame, process: &Process, target_name: &str) -> &'static str {
    if !process.is_live() {
        return "ended";
    }
    let target = frame
        .overview
        .targets
        .iter()
        .find(|target| target.name == target_name);
    match target.and_then(|target| target.backlog.relay.as_ref()) {
        Some(leader) if leader.process == process.description.host => "leader",
        _ => "standby",
    }
}

fn relay_row(frame: &Frame, target: &TargetOverview) -> Html {
    let component = Component::Relay(target.name.clone());
    let mark = frame
        .overview
        .problems_of(&component)
        .next()
        .map(problems::mark);
    let action = match target.paused {
        Some(_) => Action::Resume(component),
        None => Action::Pause(component),
    };
    html! {
        tr {
            th.text scope="row" {
                (target.name)
                @if let Some(broker) = &target.broker { br; small.more { (prose(&broker.to_string())) } }
            }
            td {
                @match (&target.paused, &target.backlog.relay) {
                    (Some(pause), _) => { i.mark.paused {} " paused by " (pause.operator) " " (ago(pause.at)) }
                    (_, Some(leader)) => {
                        i class=(mark.unwrap_or(Mark::Healthy)) {} " " (leader.process) ", elected " (ago(leader.since))
                    }
                    _ => { i class=(mark.unwrap_or(Mark::Neutral)) {} " none" }
                }
            }
            td.number.more { (capped(Some(target.backlog.pending))) }
            td.right { (button(&frame.user, &action, &problems::label(&action))) }
        }
    }
}
