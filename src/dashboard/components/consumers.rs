//! The state of consumers.

use maud::{Markup, html};

use super::{curves, links, problems, totals};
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

/// The causes of all dead letters. `None` if they are unknown, or too many to read for each update of a page.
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

pub(in crate::dashboard) fn dead_letters(
    causes: Option<&[DeadLetterCause]>,
    name: &str,
) -> Option<u64> {
    let own = causes?
        .iter()
        .filter(|cause| cause.consumer.as_deref() == Some(name));
    Some(own.map(|cause| cause.count).sum())
}

/// A mark, and words that follow the consumer's name.
pub(in crate::dashboard) fn state(
    overview: &Overview,
    consumer: &ConsumerOverview,
) -> (&'static str, String) {
    let component = Component::Consumer(consumer.name.clone());
    if let Some(problem) = overview.problems_of(&component).next() {
        let words = match problem.kind() {
            ProblemKind::MessagesLost => "has a loss",
            ProblemKind::DeadLetters => "has blocked keys",
            ProblemKind::MessagesExpiring => "will lose messages",
            ProblemKind::OperationFailing => "has an error",
            ProblemKind::HandlersFailing => "has failing handlers",
            ProblemKind::NoProcess => "has no process",
            ProblemKind::Stalled => "makes no progress",
            ProblemKind::Paused => "is paused",
            ProblemKind::Retrying => "retries messages",
            ProblemKind::Behind => "is behind",
            _ => "has a problem",
        };
        return (problems::mark(problem), words.to_owned());
    }
    match (
        consumer.retrying,
        totals::running(overview, Some(&consumer.name)),
    ) {
        _ if consumer.processes == 0 => ("mark none", "has no process".to_owned()),
        _ if consumer.progress.is_none() => ("mark none", "is in an unknown state".to_owned()),
        (0, 0) => ("mark", "works".to_owned()),
        (0, slow) => (
            "mark late",
            format!("has {}", counted(slow, "long-running message")),
        ),
        (retrying, _) => (
            "mark late",
            format!("retries {}", counted(retrying, "message")),
        ),
    }
}

/// Sentences about a consumer's backlog and dead letters, with links to their lists.
pub(in crate::dashboard) fn facts(
    urls: &Urls,
    consumer: &ConsumerOverview,
    causes: Option<&[DeadLetterCause]>,
) -> Markup {
    let name = &*consumer.name;
    let own = causes
        .into_iter()
        .flatten()
        .filter(|cause| cause.consumer.as_deref() == Some(name));
    let recent: u64 = own.map(|cause| cause.last_minute).sum();
    let dead_letters_page = urls.with("/dead-letters", &[("consumer", name)]);
    html! {
        @match totals::backlog(consumer) {
            None => "Its backlog is unknown. ",
            Some(0) => "No message waits for it. ",
            Some(backlog) => {
                "It has " (counted(backlog, "message")) " to handle"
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
) -> Markup {
    let known = |count: Option<u64>| count.map_or("?".to_owned(), number);
    let sum = |count: fn(&ConsumerProgress) -> u64| {
        let all = overview
            .consumers
            .iter()
            .flat_map(|it| &it.progress)
            .map(count);
        known(totals::all_backlogs(overview).map(|_| all.sum()))
    };
    let handled = |name| known(activity.map(|activity| curves::handled_per_minute(activity, name)));
    html! {
        section #consumers {
            table {
                caption { "Consumers" }
                thead {
                    tr {
                        th scope="col" { "Name" }
                        th scope="col" { "State" }
                        th.number scope="col" { "Pending" }
                        @for name in ["In flight", "Oldest", "Handled per minute", "Processes"] { th.number.more scope="col" { (name) } }
                        th.number scope="col" { "Dead letters" }
                    }
                }
                tbody {
                    @for consumer in &overview.consumers {
                        @let (name, progress) = (&*consumer.name, consumer.progress.as_ref());
                        @let (mark, words) = state(overview, consumer);
                        tr {
                            th scope="row" { (links::consumer(urls, Some(name))) }
                            td { i class=(mark) {} " " (words) }
                            td.number { (known(progress.map(|it| it.pending))) }
                            td.number.more { (known(progress.map(|it| it.ack_pending))) }
                            td.number.more { (progress.and_then(|it| it.oldest).map(rough).unwrap_or_default()) }
                            td.number.more { (handled(Some(name))) }
                            td.number.more { (consumer.processes) }
                            td.number {
                                @match dead_letters(causes, name) {
                                    Some(0) => "0",
                                    count => a href=(urls.with("/dead-letters", &[("consumer", name)])) { (known(count)) },
                                }
                            }
                        }
                    }
                }
                tfoot {
                    tr {
                        th scope="row" { "all" }
                        td {}
                        td.number { (sum(|it| it.pending)) }
                        td.number.more { (sum(|it| it.ack_pending)) }
                        td.more {}
                        td.number.more { (handled(None)) }
                        td.more {}
                        td.number { (capped(overview.dead_messages)) }
                    }
                }
            }
        }
    }
}
