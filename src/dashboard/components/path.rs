//! Draws the path of an event as a row of stations, each with its current number of messages.
//!
//! ```text
//! Outbox ──────────► Relay ──────────► Broker ──► Consumers ──────────► Handled
//!   └─► Held           └─► Dead in the outbox       └─► Dead in consumers
//! ```

use std::time::Duration;

use maud::{Html, html};

use super::{curves, links, mark::Mark, problems, totals};
use crate::{
    admin::{Activity, Component, HeldReason, MessageState, Overview},
    dashboard::{
        text::{capped, number, rough},
        urls::Urls,
    },
    health::{Problem, ProblemKind},
};

/// One place on the path, such as the outbox or the relay.
#[derive(Default)]
struct Station {
    /// The CSS classes for the shape and the colour of the line that connects the station to the next one.
    class: String,
    mark: Mark,
    name: &'static str,
    link: Option<String>,
    value: String,
    note: String,
    /// The number of messages that leave the station per minute.
    rate: Option<u64>,
}

impl Station {
    fn render(&self) -> Html {
        html! {
            li class=(self.class) {
                p.rail {
                    i class=(self.mark) {}
                    @if let Some(rate) = self.rate { span { (number(rate)) " per minute" } }
                }
                h3 {
                    @match &self.link {
                        Some(link) => a href=(link) { (self.name) },
                        None => (self.name),
                    }
                }
                p { b { (self.value) } }
                @if !self.note.is_empty() { p.soft { (self.note) } }
            }
        }
    }
}

/// The urgency of the messages on a branch of the drawing. A branch leaves the main path, and leads to held events or
/// to dead letters. The urgency decides the branch's colour.
#[derive(Clone, Copy)]
enum Urgency {
    /// The branch has no messages, or only scheduled events.
    Idle,
    /// The branch has events that are retrying or blocked.
    Waiting,
    /// The branch has dead letters.
    NeedsOperator,
}

impl Urgency {
    fn of_dead_letters(count: Option<u64>) -> Self {
        match count {
            None | Some(0) => Self::Idle,
            Some(_) => Self::NeedsOperator,
        }
    }

    /// Returns the CSS classes of the station on the main line at which the branch begins.
    fn fork_class(self) -> String {
        let colour = match self {
            Self::Idle => "idle",
            Self::Waiting => "wait",
            Self::NeedsOperator => "need",
        };
        format!("split {colour}")
    }

    /// Returns the CSS classes of the station on the branch. `shape` has the classes for the station's layout.
    fn branch_class(self, shape: &str) -> String {
        let colour = match self {
            Self::Idle => "zero",
            Self::Waiting => "wait",
            Self::NeedsOperator => "need",
        };
        format!("side {shape} {colour}")
    }

    const fn mark(self) -> Mark {
        match self {
            Self::Idle => Mark::Neutral,
            Self::Waiting => Mark::Late,
            Self::NeedsOperator => Mark::Dead,
        }
    }
}

/// The number of held events in one state. The number is `None` if the outbox could not be read.
struct HeldCount {
    state: MessageState,
    count: Option<u64>,
}

pub(in crate::dashboard) fn section(
    urls: &Urls,
    overview: &Overview,
    activity: Option<&[Activity]>,
) -> Html {
    let held_counts = held_counts(overview);
    let dead_in_outbox = totals::held(overview, HeldReason::Dead);
    let dead_in_consumers = overview.dead_messages;
    let stations = [
        outbox(overview, held_urgency(&held_counts)),
        held(urls, &held_counts),
        relay(urls, overview, Urgency::of_dead_letters(dead_in_outbox)),
        dead_letters(urls, "Dead in the outbox", "wide end", dead_in_outbox),
        broker(overview),
        consumers(urls, overview, Urgency::of_dead_letters(dead_in_consumers)),
        dead_letters(urls, "Dead in consumers", "end", dead_in_consumers),
        handled(activity),
    ];
    html! {
        section #path {
            h2 { "The path of an event, now" }
            ol.path { @for station in &stations { (station.render()) } }
        }
    }
}

fn outbox(overview: &Overview, branch: Urgency) -> Station {
    let pending = totals::outbox(overview);
    let oldest = overview
        .targets
        .iter()
        .filter_map(|target| target.backlog.oldest_age)
        .max();
    let is_about_database = |problem: &Problem| {
        problem.component().is_none()
            && matches!(
                problem.kind(),
                ProblemKind::Database | ProblemKind::DatabaseWait | ProblemKind::OperationFailing
            )
    };
    Station {
        class: branch.fork_class(),
        mark: problem_mark(overview, is_about_database).unwrap_or(healthy_if_known(pending)),
        name: "Outbox",
        value: capped(pending),
        note: backlog_note(pending, oldest),
        ..Station::default()
    }
}

/// Counts the held events by state, the most urgent state first.
fn held_counts(overview: &Overview) -> [HeldCount; 3] {
    let count = |state, reason| HeldCount {
        state,
        count: totals::held(overview, reason),
    };
    [
        count(MessageState::Retrying, HeldReason::Retrying),
        count(MessageState::Blocked, HeldReason::Blocked),
        count(MessageState::Scheduled, HeldReason::Scheduled),
    ]
}

fn non_empty(counts: &[HeldCount]) -> impl Iterator<Item = &HeldCount> {
    counts
        .iter()
        .filter(|held| held.count.unwrap_or_default() > 0)
}

fn held_urgency(counts: &[HeldCount]) -> Urgency {
    // A scheduled event waits on purpose, so it is no reason for a warning.
    if non_empty(counts).all(|held| held.state == MessageState::Scheduled) {
        Urgency::Idle
    } else {
        Urgency::Waiting
    }
}

fn held(urls: &Urls, counts: &[HeldCount]) -> Station {
    let urgency = held_urgency(counts);
    let most_urgent = non_empty(counts)
        .next()
        .map_or(MessageState::Scheduled, |held| held.state);
    let notes: Vec<_> = non_empty(counts)
        .map(|held| format!("{} {}", capped(held.count), held.state))
        .collect();
    Station {
        class: urgency.branch_class("end"),
        mark: urgency.mark(),
        name: "Held in the outbox",
        link: Some(links::to_messages(urls, most_urgent, "")),
        value: capped(counts.iter().map(|held| held.count).sum()),
        note: notes.join(", "),
        rate: None,
    }
}

fn relay(urls: &Urls, overview: &Overview, branch: Urgency) -> Station {
    let target = overview.targets.first();
    let (value, note) = match target {
        None => ("?", "unknown".to_owned()),
        Some(target) if target.paused.is_some() => ("Paused", String::new()),
        Some(target) => match &target.backlog.relay {
            Some(leader) => ("Leader", format!("on {}", leader.process)),
            None => ("None", "no process is the leader".to_owned()),
        },
    };
    let published_per_minute = overview
        .targets
        .iter()
        .flat_map(|target| &target.backlog.relay)
        .map(|leader| u64::from(leader.per_minute))
        .sum();
    let mark = overview.targets.iter().find_map(|target| {
        let relay = Component::Relay(target.name.clone());
        overview.problems_of(&relay).next().map(problems::mark)
    });
    Station {
        class: branch.fork_class(),
        mark: mark.unwrap_or(healthy_if_known(target)),
        name: "Relay",
        link: Some(urls.to("/processes")),
        value: value.to_owned(),
        note,
        rate: target.is_some().then_some(published_per_minute),
    }
}

fn dead_letters(urls: &Urls, name: &'static str, shape: &str, count: Option<u64>) -> Station {
    let urgency = Urgency::of_dead_letters(count);
    Station {
        class: urgency.branch_class(shape),
        mark: urgency.mark(),
        name,
        link: Some(urls.to("/dead-letters")),
        value: capped(count),
        ..Station::default()
    }
}

fn broker(overview: &Overview) -> Station {
    // The dashboard may have no connection to the broker, and then knows only what the processes report. If a relay or
    // a consumer reports a failing operation, the broker may be down. The broker's state is then shown as "?" and not
    // as "Up".
    let may_hide_outage = |problem: &Problem| {
        problem.kind() == ProblemKind::Unknown
            || (problem.kind() == ProblemKind::OperationFailing && problem.component().is_some())
    };
    let is_known = !overview.targets.is_empty() && !overview.problems.iter().any(may_hide_outage);
    let (mark, value) =
        match problem_mark(overview, |problem| problem.kind() == ProblemKind::Broker) {
            Some(mark) => (mark, "Error"),
            None if is_known => (Mark::Healthy, "Up"),
            None => (Mark::Neutral, "?"),
        };
    Station {
        mark,
        name: "Broker",
        value: value.to_owned(),
        note: overview
            .broker
            .as_ref()
            .map(|broker| broker.kind.clone())
            .unwrap_or_default(),
        ..Station::default()
    }
}

fn consumers(urls: &Urls, overview: &Overview, branch: Urgency) -> Station {
    let backlog = totals::all_backlogs(overview);
    let oldest = overview
        .consumers
        .iter()
        .filter_map(|consumer| consumer.progress.as_ref()?.oldest)
        .max();
    let is_about_consumer =
        |problem: &Problem| matches!(problem.component(), Some(Component::Consumer(_)));
    Station {
        class: branch.fork_class(),
        mark: problem_mark(overview, is_about_consumer).unwrap_or(healthy_if_known(backlog)),
        name: "Consumers",
        link: Some(urls.to("/consumers")),
        value: backlog.map_or("?".to_owned(), number),
        note: backlog_note(backlog, oldest),
        rate: None,
    }
}

fn handled(activity: Option<&[Activity]>) -> Station {
    let count = activity.map(|activity| curves::handled_per_minute(activity, None));
    Station {
        class: "end".to_owned(),
        mark: healthy_if_known(count),
        name: "Handled",
        value: count.map_or("?".to_owned(), number),
        note: "in the last minute".to_owned(),
        ..Station::default()
    }
}

/// Returns the status symbol of the worst problem for which `concerns_station` holds, or `None` without such a problem.
/// The overview lists the worst problem first.
fn problem_mark(overview: &Overview, concerns_station: fn(&Problem) -> bool) -> Option<Mark> {
    let worst = overview
        .problems
        .iter()
        .find(|problem| concerns_station(problem))?;
    Some(problems::mark(worst))
}

/// Returns the status symbol for a station (a place in the drawing) that has no problem. The station is shown as
/// healthy only if its `data` could be read.
fn healthy_if_known<T>(data: Option<T>) -> Mark {
    data.map_or(Mark::Neutral, |_| Mark::Healthy)
}

fn backlog_note(count: Option<u64>, oldest: Option<Duration>) -> String {
    match (count, oldest) {
        (None, _) => "unknown".to_owned(),
        (_, Some(age)) if age.as_secs() > 0 => format!("waiting, {} at most", rough(age)),
        _ => "waiting".to_owned(),
    }
}
