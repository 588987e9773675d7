//! The path of an event. The upper line leads to the handled messages, and the branches to held events and dead letters.

use std::time::Duration;

use maud::{Markup, html};

use super::{curves, links, problems, totals};
use crate::{
    admin::{Activity, Component, HeldReason, MessageState, Overview},
    dashboard::{
        text::{capped, number, rough},
        urls::Urls,
    },
    health::{Problem, ProblemKind},
};

#[derive(Default)]
struct Station<'a> {
    class: String,
    mark: &'a str,
    name: &'a str,
    link: Option<String>,
    value: String,
    note: String,
    /// The messages per minute that leave it.
    rate: Option<u64>,
}

impl Station<'_> {
    fn render(&self) -> Markup {
        html! {
            li class=(self.class) {
                p.rail { i class=(self.mark) {} @if let Some(rate) = self.rate { span { (number(rate)) " per minute" } } }
                h3 { @match &self.link { Some(link) => a href=(link) { (self.name) }, None => (self.name) } }
                p { b { (self.value) } }
                @if !self.note.is_empty() { p.soft { (self.note) } }
            }
        }
    }
}

/// The CSS class that colours a branch with `count` messages.
fn tone(count: Option<u64>, class: &str) -> &str {
    if count.unwrap_or_default() == 0 {
        "zero"
    } else {
        class
    }
}

/// A station on the lower line.
fn branch<'a>(
    name: &'a str,
    shape: &str,
    count: Option<u64>,
    class: &str,
    link: String,
) -> Station<'a> {
    let tone = tone(count, class);
    Station {
        class: format!("side {shape} {tone}"),
        mark: match tone {
            "need" => "mark dead",
            "wait" => "mark late",
            _ => "mark none",
        },
        name,
        link: Some(link),
        value: capped(count),
        ..Station::default()
    }
}

/// The mark of the worst problem at a station.
fn mark(overview: &Overview, is_known: bool, is_here: fn(&Problem) -> bool) -> &'static str {
    match overview.problems.iter().find(|problem| is_here(problem)) {
        Some(problem) => problems::mark(problem),
        None if is_known => "mark",
        None => "mark none",
    }
}

fn waiting(count: Option<u64>, oldest: Option<Duration>) -> String {
    match (count, oldest) {
        (None, _) => "unknown".to_owned(),
        (_, Some(age)) if age.as_secs() > 0 => format!("waiting, {} at most", rough(age)),
        _ => "waiting".to_owned(),
    }
}

pub(in crate::dashboard) fn section(
    urls: &Urls,
    overview: &Overview,
    activity: Option<&[Activity]>,
) -> Markup {
    let backlogs = || overview.targets.iter().map(|target| &target.backlog);
    let (outbox, refused) = (
        totals::outbox(overview),
        totals::held(overview, HeldReason::Dead),
    );
    let published = outbox.map(|_| {
        backlogs()
            .flat_map(|it| &it.relay)
            .map(|it| u64::from(it.per_minute))
            .sum()
    });
    let handled = activity.map(|activity| curves::handled_per_minute(activity, None));
    let (backlog, held) = (totals::all_backlogs(overview), held(urls, overview));
    let oldest = overview
        .consumers
        .iter()
        .filter_map(|it| it.progress.as_ref()?.oldest)
        .max();
    let dead_letters = || urls.to("/dead-letters");
    let stations = [
        Station {
            class: format!(
                "split {}",
                if held.mark == "mark late" {
                    "wait"
                } else {
                    "idle"
                }
            ),
            mark: mark(overview, outbox.is_some(), |it| {
                it.component().is_none()
                    && matches!(
                        it.kind(),
                        ProblemKind::Database
                            | ProblemKind::DatabaseWait
                            | ProblemKind::OperationFailing
                    )
            }),
            name: "Outbox",
            value: capped(outbox),
            note: waiting(outbox, backlogs().filter_map(|it| it.oldest_age).max()),
            ..Station::default()
        },
        held,
        Station {
            class: format!("split {}", tone(refused, "need").replace("zero", "idle")),
            rate: published,
            link: Some(urls.to("/processes")),
            ..relay(overview)
        },
        branch(
            "Dead in the outbox",
            "wide end",
            refused,
            "need",
            dead_letters(),
        ),
        broker(overview),
        Station {
            class: format!(
                "split {}",
                tone(overview.dead_messages, "need").replace("zero", "idle")
            ),
            mark: mark(overview, backlog.is_some(), |it| {
                matches!(it.component(), Some(Component::Consumer(_)))
            }),
            name: "Consumers",
            link: Some(urls.to("/consumers")),
            value: backlog.map_or("?".to_owned(), number),
            note: waiting(backlog, oldest),
            rate: None,
        },
        branch(
            "Dead in consumers",
            "end",
            overview.dead_messages,
            "need",
            dead_letters(),
        ),
        Station {
            class: "end".to_owned(),
            mark: if handled.is_some() {
                "mark"
            } else {
                "mark none"
            },
            name: "Handled",
            value: handled.map_or("?".to_owned(), number),
            note: "in the last minute".to_owned(),
            ..Station::default()
        },
    ];
    html! {
        section #path {
            h2 { "The path of an event, now" }
            ol.path { @for station in &stations { (station.render()) } }
        }
    }
}

fn held(urls: &Urls, overview: &Overview) -> Station<'static> {
    let counts = [
        (MessageState::Retrying, HeldReason::Retrying),
        (MessageState::Blocked, HeldReason::Blocked),
        (MessageState::Scheduled, HeldReason::Scheduled),
    ];
    let counts = counts.map(|(state, reason)| (state, totals::held(overview, reason)));
    let present = || {
        counts
            .iter()
            .filter(|(_, count)| count.unwrap_or_default() > 0)
    };
    let notes: Vec<_> = present()
        .map(|(state, count)| format!("{} {state}", capped(*count)))
        .collect();
    let first = present()
        .next()
        .map_or(MessageState::Scheduled, |(state, _)| *state);
    // A scheduled event is not late.
    let class = if first == MessageState::Scheduled {
        "zero"
    } else {
        "wait"
    };
    let all = counts.iter().map(|(_, count)| *count).sum();
    Station {
        note: notes.join(", "),
        ..branch(
            "Held in the outbox",
            "end",
            all,
            class,
            links::to_messages(urls, first, ""),
        )
    }
}

fn relay(overview: &Overview) -> Station<'static> {
    let target = overview.targets.first();
    let (value, note) = match target {
        None => ("?", "unknown".to_owned()),
        Some(target) if target.paused.is_some() => ("Paused", String::new()),
        Some(target) => match &target.backlog.relay {
            Some(leader) => ("Leader", format!("on {}", leader.process)),
            None => ("None", "no process is the leader".to_owned()),
        },
    };
    Station {
        mark: mark(overview, target.is_some(), |it| {
            matches!(it.component(), Some(Component::Relay(_)))
        }),
        name: "Relay",
        value: value.to_owned(),
        note,
        ..Station::default()
    }
}

fn broker(overview: &Overview) -> Station<'static> {
    let is_down = |problem: &Problem| problem.kind() == ProblemKind::Broker;
    // A tool can lack a connection to the broker. It then knows only what the processes report.
    let is_doubted = |it: &Problem| {
        it.kind() == ProblemKind::Unknown
            || it.kind() == ProblemKind::OperationFailing && it.component().is_some()
    };
    let is_known = !overview.targets.is_empty() && !overview.problems.iter().any(is_doubted);
    let value = if overview.problems.iter().any(is_down) {
        "Error"
    } else if is_known {
        "Up"
    } else {
        "?"
    };
    Station {
        mark: mark(overview, is_known, is_down),
        name: "Broker",
        value: value.to_owned(),
        note: overview
            .broker
            .as_ref()
            .map(|it| it.kind.clone())
            .unwrap_or_default(),
        ..Station::default()
    }
}
