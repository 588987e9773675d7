//! Shows one consumer: its state, its handlers and its last failures.

use std::collections::BTreeMap;

use axum::{extract::Query, http::StatusCode, response::Response};
use maud::{Html, html};
use serde::Deserialize;

use crate::{
    admin::{
        Action, Admin, AdminError, Advice, Component, ConsumerDescription, ConsumerOverview,
        DeadLetterCause, HandlerDescription, HandlerStatistics, LastHandled, LastMessage,
        MessageFilter, MessageState, PendingMessage, Step,
    },
    dashboard::{
        components::{
            audit,
            buttons::button,
            consumers, curves, links,
            mark::{Mark, StateLabel},
            problems, totals,
            verdict::HealthVerdict,
        },
        frame::{Frame, Page, Section},
        state::App,
        text::{ago, counted, due, number, short_duration},
        urls::Urls,
    },
    health::Problem,
};

/// The number of the audit log's latest entries that are searched for this consumer.
const SEARCHED_ENTRIES: u32 = 500;
/// The most retrying messages, causes of dead letters, and entries of the audit log that the page lists.
const ROWS: usize = 8;

#[derive(Deserialize)]
pub(in crate::dashboard) struct ConsumerQuery {
    name: String,
}

pub(in crate::dashboard) async fn get(
    app: App,
    frame: Frame,
    Query(query): Query<ConsumerQuery>,
) -> Response {
    frame.show(load(&app.admin, &frame, &query.name)).await
}

async fn load(admin: &Admin, frame: &Frame, name: &str) -> Result<Page, AdminError> {
    let Some(consumer) = frame.overview.consumer(name) else {
        let error = format!("no process and no broker knows a consumer `{name}`");
        return Ok(Page::failure("There is no such consumer", &error).status(StatusCode::NOT_FOUND));
    };
    let mut filter = MessageFilter::default();
    filter.consumer = Some(name.to_owned());
    filter.limit = ROWS as u32;
    let retrying = admin.messages(MessageState::Retrying, &filter).await?;
    let causes = consumers::causes(admin, &frame.overview).await;
    let activity = admin.activity().await?;
    let last = admin.last_message(name).await?;
    let statistics = admin.handler_statistics(name).await?;
    let component = Component::Consumer(name.to_owned());
    let mut entries = admin.audit_log(None, SEARCHED_ENTRIES).await?;
    entries.retain(|entry| entry.subject.split([' ', ':']).any(|word| word == name));
    entries.truncate(ROWS);

    let problems: Vec<_> = frame.overview.problems_of(&component).collect();
    let verdict = verdict(frame, consumer, &problems, causes.as_deref());
    let since = problems.first().and_then(|problem| problem.since());
    let main = html! {
        section #verdict.verdict {
            p.count { "Consumer" }
            (verdict.content)
            (last_message(consumer, last))
            (controls(frame, consumer, &problems))
        }
        (curves::section(&activity, Some(consumer), totals::backlog(consumer), since))
        @if let Some(description) = &consumer.description { (handlers(description, &statistics)) }
        (failures(frame.urls(), name, &retrying, causes.as_deref().unwrap_or_default()))
        (audit::table(&frame.user, "Changes by operators", &entries))
    };
    Ok(Page::new(Section::Consumers, verdict.title, main))
}

fn verdict(
    frame: &Frame,
    consumer: &ConsumerOverview,
    problems: &[&Problem],
    causes: Option<&[DeadLetterCause]>,
) -> HealthVerdict {
    let facts = consumers::facts(frame.urls(), consumer, causes);
    if let Some((worst, others)) = problems.split_first() {
        return HealthVerdict {
            title: problems::title(worst),
            content: problems::list(&frame.user, worst, others, &facts),
        };
    }
    let mut state = consumers::state(&frame.overview, consumer);
    if state.mark == Mark::Healthy
        && let Some(count @ 1..) = consumers::dead_letters(causes, &consumer.name)
    {
        state = StateLabel::new(Mark::Dead, format!("has {}", counted(count, "dead letter")));
    }
    let title = format!("{} {}", consumer.name, state.words);
    let content =
        html! { div.lead { div { h1 { i class=(state.mark) {} " " (title) } p { (facts) } } } };
    HealthVerdict { title, content }
}

fn last_message(consumer: &ConsumerOverview, last: LastMessage) -> Html {
    html! {
        p #last-message {
            @match last.received {
                Some(at) => { "It last received a message " (ago(at)) ". " }
                None => "No delivery to it is recorded. ",
            }
            @match last.handled {
                _ if !consumer.has_inbox() => "It has no inbox, so its handled messages are not counted.",
                LastHandled::At(at) => { "It last handled a message " (ago(at)) "." }
                LastHandled::NotSince(at) => { "It has handled no message since " (ago(at)) ". Older ones were not searched." }
                LastHandled::NoRecord => "The inbox has no message that it has handled.",
            }
        }
    }
}

/// Renders the buttons of a consumer, and the links to its messages.
fn controls(frame: &Frame, consumer: &ConsumerOverview, problems: &[&Problem]) -> Html {
    let component = Component::Consumer(consumer.name.clone());
    let mut actions = vec![match consumer.paused {
        Some(_) => Action::Resume(component),
        None => Action::Pause(component),
    }];
    if consumer.processes == 0 {
        actions.push(Action::RemoveConsumer(consumer.name.clone()));
    }
    // If a problem's advice recommends an action, that action already has a button beside the problem, and gets no
    // second one.
    actions.retain(|action| {
        problems
            .iter()
            .all(|problem| Advice::of(problem).step != Step::Apply(action.clone()))
    });
    html! {
        div.acts.bulk {
            @for action in &actions { (button(&frame.user, action, &problems::label(action))) }
            span.soft { "Its messages:" }
            @for state in [MessageState::Waiting, MessageState::Retrying, MessageState::Running, MessageState::Blocked] {
                a href=(links::to_messages(frame.urls(), state, &consumer.name)) { (state) }
            }
            a href=(frame.urls().with("/dead-letters", &[("consumer", &consumer.name)])) { "dead" }
        }
    }
}

fn handlers(
    description: &ConsumerDescription,
    statistics: &BTreeMap<String, HandlerStatistics>,
) -> Html {
    html! {
        section #handlers {
            table {
                caption {
                    "Handlers in the last hour"
                    small {
                        (description.concurrency) " at once per process"
                        @if description.ordered { ", in the order of each key" }
                        @for limit in description.limits() { ", " (limit) }
                    }
                }
                thead {
                    tr {
                        th scope="col" { "Name" }
                        th.number scope="col" { "Calls" }
                        th.number scope="col" { "Failures" }
                        th.number scope="col" { "Mean" }
                        th.number.more scope="col" { "Longest" }
                    }
                }
                tbody {
                    @for handler in &description.handlers { (handler_row(handler, statistics.get(&handler.name))) }
                }
            }
        }
    }
}

fn handler_row(handler: &HandlerDescription, statistics: Option<&HandlerStatistics>) -> Html {
    html! {
        tr {
            th.text scope="row" {
                code title=(handler.name) { (handler.name.rsplit("::").next().unwrap_or_default()) }
                br;
                small {
                    "takes " code { (handler.takes()) } ", with " (counted(handler.max_attempts.into(), "attempt"))
                    " of up to " (short_duration(handler.timeout))
                }
            }
            td.number { (number(statistics.map_or(0, |statistics| statistics.calls))) }
            td.number { (number(statistics.map_or(0, |statistics| statistics.failures))) }
            td.number.whole { @if let Some(statistics) = statistics { (short_duration(statistics.mean)) } }
            td.number.whole.more { @if let Some(statistics) = statistics { (short_duration(statistics.longest)) } }
        }
    }
}

/// Renders the table of the consumer's failures: one row per cause of dead letters, then the retrying messages.
fn failures(
    urls: &Urls,
    name: &str,
    retrying: &[PendingMessage],
    causes: &[DeadLetterCause],
) -> Html {
    let dead_rows = consumers::causes_of(causes, name)
        .take(ROWS)
        .map(|cause| cause_row(urls, cause));
    let retrying_rows = retrying.iter().map(|message| retrying_row(urls, message));
    let rows: Vec<_> = dead_rows.chain(retrying_rows).collect();
    html! {
        @if !rows.is_empty() {
            section #failures {
                table {
                    caption { "The last failures" }
                    thead {
                        tr {
                            th.more scope="col" { "Since" }
                            th scope="col" { "Message" }
                            th.more scope="col" { "Key" }
                            th scope="col" { "Error" }
                            th.more scope="col" { "Attempt" }
                            th scope="col" { "Then" }
                        }
                    }
                    tbody { @for row in &rows { (row) } }
                }
            }
        }
    }
}

fn cause_row(urls: &Urls, cause: &DeadLetterCause) -> Html {
    html! {
        tr {
            td.more { (ago(cause.first)) }
            td { (links::message(urls, &cause.example.into())) }
            td.more {}
            td.text { (cause.error) }
            td.more {}
            td {
                i.mark.dead {} " "
                a href=(urls.with("/dead-letters", &[("cause", &cause.id)])) { (counted(cause.count, "dead letter")) }
            }
        }
    }
}

fn retrying_row(urls: &Urls, message: &PendingMessage) -> Html {
    html! {
        tr {
            td.more { (ago(message.since)) }
            td { (links::message(urls, &message.id)) @if let Some(key) = &message.key { div.less { (links::key(key)) } } }
            td.more { @if let Some(key) = &message.key { (links::key(key)) } }
            td.text { (message.error.as_deref().unwrap_or_default()) }
            td.more.whole { (message.attempts) @if let Some(most) = message.max_attempts { " of " (most) } }
            td {
                @match message.next_attempt_at {
                    Some(at) => { "again " (due(at)) }
                    None => "runs again",
                }
            }
        }
    }
}
