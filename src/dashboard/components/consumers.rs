//! Describes the state of consumers: in a few words, in sentences, and as a table.

use maud::{Html, html};
use outbox_core::internal::Circumstance;

use super::{
    curves, links,
    mark::{Mark, StateLabel},
    problems, totals,
};
use crate::{
    admin::{
        Activity, Admin, Backlog, Component, ConsumerOverview, ConsumerProgress, DeadLetterCause,
        MessageFilter, MessageState, Overview,
    },
    dashboard::{
        text::{capped, counted, number, rough},
        urls::Urls,
    },
    health::ProblemKind,
};

/// Reads all dead letters, grouped by their cause. Returns `None` if the causes cannot be read, or if there are too
/// many dead letters to read them with each reload of a page.
pub(in crate::dashboard) async fn causes(
    admin: &Admin,
    overview: &Overview,
) -> Option<Vec<DeadLetterCause>> {
    match totals::dead_letters(overview)? {
        0 => Some(Vec::new()),
        Backlog::COUNT_LIMIT.. => None,
        _ => admin.causes(&MessageFilter::default()).await.ok(),
    }
}

/// Counts the dead letters of the consumer `name`. Returns `None` if `causes` is `None`, which means that the dead
/// letters were not read.
pub(in crate::dashboard) fn dead_letters(
    causes: Option<&[DeadLetterCause]>,
    name: &str,
) -> Option<u64> {
    Some(causes_of(causes?, name).map(|cause| cause.count).sum())
}

pub(in crate::dashboard) fn causes_of<'a>(
    causes: &'a [DeadLetterCause],
    consumer: &str,
) -> impl Iterator<Item = &'a DeadLetterCause> {
    causes
        .iter()
        .filter(move |cause| cause.consumer.as_deref() == Some(consumer))
}

/// Returns the state of a consumer in a few words. The consumer's worst problem takes precedence.
pub(in crate::dashboard) fn state(overview: &Overview, consumer: &ConsumerOverview) -> StateLabel {
    let component = Component::Consumer(consumer.name.clone());
    if let Some(problem) = overview.problems_of(&component).next() {
        let words = match problem.kind() {
            ProblemKind::MessagesLost => "has a loss",
            ProblemKind::DeadLetters => "has blocked keys",
            ProblemKind::MessagesExpiring => "will lose messages",
            ProblemKind::OperationFailing => "has an error",
            ProblemKind::HandlersFailing => "has failing handlers",
            ProblemKind::NoProcess if problem.circumstance() == Some(Circumstance::Moved) => {
                "has moved handlers"
            }
            ProblemKind::NoProcess if problem.subject().is_some() => "lacks a handler",
            ProblemKind::NoProcess => absence(overview, consumer),
            ProblemKind::Stalled if problem.circumstance() == Some(Circumstance::Loop) => {
                "may be in a loop"
            }
            ProblemKind::Stalled => "makes no progress",
            ProblemKind::Paused => "is paused",
            ProblemKind::Retrying => "retries messages",
            ProblemKind::Behind => "is behind",
            _ => "has a problem",
        };
        return StateLabel::new(problems::mark(problem), words);
    }
    let long_running = totals::long_running(overview, Some(&consumer.name));
    if consumer.processes == 0 {
        StateLabel::new(Mark::Neutral, absence(overview, consumer))
    } else if consumer.progress.is_none() {
        StateLabel::new(Mark::Neutral, "is in an unknown state")
    } else if consumer.retrying > 0 {
        StateLabel::new(
            Mark::Late,
            format!("retries {}", counted(consumer.retrying, "message")),
        )
    } else if long_running > 0 {
        StateLabel::new(
            Mark::Late,
            format!("has {}", counted(long_running, "long-running message")),
        )
    } else {
        StateLabel::new(Mark::Healthy, "works")
    }
}

/// Describes a consumer whose processes send no heartbeats. Only a graceful stop proves that a process has ended: a
/// running process cannot write its heartbeat while the database is read-only.
fn absence(overview: &Overview, consumer: &ConsumerOverview) -> &'static str {
    let last_heard = overview
        .processes
        .iter()
        .filter(|process| process.consumer(&consumer.name).is_some())
        .min_by_key(|process| process.heartbeat_age);
    if last_heard.is_none_or(|process| process.stopped) {
        "has no process"
    } else {
        "sends no heartbeat"
    }
}

/// Renders sentences about a consumer's backlog and dead letters, with links to their lists.
pub(in crate::dashboard) fn facts(
    urls: &Urls,
    consumer: &ConsumerOverview,
    causes: Option<&[DeadLetterCause]>,
) -> Html {
    let name = &*consumer.name;
    let recent: u64 = causes_of(causes.unwrap_or_default(), name)
        .map(|cause| cause.last_minute)
        .sum();
    let dead_letters_page = urls.with("/dead-letters", &[("consumer", name)]);
    html! {
        @match totals::backlog(consumer) {
            None => "Its backlog is unknown. ",
            Some(0) => "No message waits for it. ",
            Some(backlog) => {
                "It has " @if consumer.is_backlog_capped() { "at least " }
                a href=(urls.with("/messages", &[("consumer", name)])) { (counted(backlog, "message")) }
                " to handle"
                @if consumer.retrying > 0 {
                    ", " a href=(links::to_messages(urls, MessageState::Retrying, name)) {
                        (number(consumer.retrying.min(backlog))) " of them retrying"
                    }
                }
                ". "
            }
        }
        @match dead_letters(causes, name) {
            None => { "Its " a href=(dead_letters_page) { "dead letters" } " are not counted." }
            Some(0) => {}
            Some(count) => {
                "It has " a href=(dead_letters_page) { (counted(count, "dead letter")) }
                @if recent > 0 { ", " (number(recent)) " of them from the last minute" } "."
            }
        }
    }
}

pub(in crate::dashboard) fn table(
    urls: &Urls,
    overview: &Overview,
    activity: Option<&[Activity]>,
    causes: Option<&[DeadLetterCause]>,
) -> Html {
    let sum = |count: fn(&ConsumerProgress) -> u64| {
        let counts = overview
            .consumers
            .iter()
            .flat_map(|consumer| &consumer.progress)
            .map(count);
        // If the broker could not be read, the sum of the known consumers would be misleadingly low, so the cell shows
        // `?`.
        number_or_unknown(totals::all_backlogs(overview).map(|_| counts.sum()))
    };
    html! {
        section #consumers {
            table {
                caption { "Consumers" }
                thead {
                    tr {
                        th scope="col" { "Name" }
                        th scope="col" { "State" }
                        th.number scope="col" { "Pending" }
                        @for name in ["In flight", "Oldest", "Handled per minute", "Processes"] {
                            th.number.more scope="col" { (name) }
                        }
                        th.number scope="col" { "Dead letters" }
                    }
                }
                tbody {
                    @for consumer in &overview.consumers { (row(urls, overview, consumer, activity, causes)) }
                }
                tfoot {
                    tr {
                        th scope="row" { "all" }
                        td {}
                        td.number { (sum(|progress| progress.pending)) }
                        td.number.more { (sum(|progress| progress.ack_pending)) }
                        td.more {}
                        td.number.more { (handled(activity, None)) }
                        td.more {}
                        td.number { (capped(overview.dead_messages)) }
                    }
                }
            }
        }
    }
}

fn row(
    urls: &Urls,
    overview: &Overview,
    consumer: &ConsumerOverview,
    activity: Option<&[Activity]>,
    causes: Option<&[DeadLetterCause]>,
) -> Html {
    let name = &*consumer.name;
    let progress = consumer.progress.as_ref();
    let state = state(overview, consumer);
    html! {
        tr {
            th scope="row" { (links::consumer(urls, Some(name))) }
            td { i class=(state.mark) {} " " (state.words) }
            td.number {
                (number_or_unknown(progress.map(|progress| progress.pending)))
                @if consumer.is_backlog_capped() { "+" }
            }
            td.number.more { (number_or_unknown(progress.map(|progress| progress.ack_pending))) }
            td.number.more { (progress.and_then(|progress| progress.oldest).map(rough).unwrap_or_default()) }
            td.number.more { @if consumer.has_inbox() { (handled(activity, Some(name))) } @else { "not counted" } }
            td.number.more { (consumer.processes) }
            td.number {
                @match dead_letters(causes, name) {
                    Some(0) => "0",
                    count => a href=(urls.with("/dead-letters", &[("consumer", name)])) { (number_or_unknown(count)) },
                }
            }
        }
    }
}

/// Formats the number of messages per minute that one consumer handles, or that all consumers handle.
fn handled(activity: Option<&[Activity]>, consumer: Option<&str>) -> String {
    number_or_unknown(activity.map(|activity| curves::handled_per_minute(activity, consumer)))
}

fn number_or_unknown(count: Option<u64>) -> String {
    count.map_or("?".to_owned(), number)
}
