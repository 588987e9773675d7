//! Messages that are retrying, running, blocked or scheduled.

use std::time::Duration;

use axum::{
    extract::Query,
    response::{IntoResponse, Redirect, Response},
};
use maud::{Markup, html};
use outbox_core::store::SCHEDULE_PREFIX;
use serde::Deserialize;

use crate::{
    admin::{Action, HeldReason, MessageState, Overview, PendingMessage, Selection},
    dashboard::{
        components::{
            buttons::{TICKED, button, selectable},
            links, totals,
        },
        filter::{Filter, PAGE_SIZE},
        frame::{Frame, Page, Section},
        state::App,
        text::{ago, capitalized, counted, due, short_id},
        urls::Urls,
    },
};

const STATES: [MessageState; 4] = [
    MessageState::Retrying,
    MessageState::Running,
    MessageState::Blocked,
    MessageState::Scheduled,
];

#[derive(Deserialize)]
pub(in crate::dashboard) struct Params {
    state: Option<MessageState>,
}

pub(in crate::dashboard) async fn get(
    app: App,
    frame: Frame,
    Query(filter): Query<Filter>,
    Query(params): Query<Params>,
) -> Response {
    let Some(state) = params.state else {
        // The address names the state, so that an update does not switch to another list.
        let state = STATES
            .into_iter()
            .find(|state| has_messages(&frame.overview, *state));
        let list = links::to_messages(frame.urls(), state.unwrap_or(MessageState::Retrying), "");
        return Redirect::to(&list).into_response();
    };
    let load = async {
        Ok(page(
            &frame,
            state,
            &filter,
            &app.admin.messages(state, &filter.to_admin()).await?,
        ))
    };
    frame.show(load).await
}

fn has_messages(overview: &Overview, state: MessageState) -> bool {
    let blocked_keys: u64 = overview
        .consumers
        .iter()
        .flat_map(|it| &it.progress)
        .map(|it| it.blocked_keys)
        .sum();
    let count = match state {
        MessageState::Retrying => totals::retrying(overview),
        MessageState::Running => Some(totals::running(overview, None)),
        MessageState::Blocked => {
            totals::held(overview, HeldReason::Blocked).map(|held| held + blocked_keys)
        }
        MessageState::Scheduled => totals::held(overview, HeldReason::Scheduled),
        _ => None,
    };
    count.is_some_and(|count| count > 0)
}

/// The actions for messages in a state, with their labels.
pub(super) fn actions(state: MessageState, selection: Selection) -> Vec<(Action, &'static str)> {
    match state {
        MessageState::Retrying => vec![
            (Action::RetryNow(selection.clone()), "Retry now"),
            (Action::DeadLetterNow(selection), "Dead-letter now"),
        ],
        MessageState::Scheduled => vec![
            (
                Action::Reschedule(selection.clone(), Duration::ZERO),
                "Publish now",
            ),
            (Action::Cancel(selection), "Cancel"),
        ],
        _ => Vec::new(),
    }
}

fn page(frame: &Frame, state: MessageState, filter: &Filter, messages: &[PendingMessage]) -> Page {
    let (user, urls) = (&frame.user, frame.urls());
    let is_full = messages.len() >= PAGE_SIZE as usize;
    let title = match messages.len() as u64 {
        0 => format!("No {state} messages"),
        count if is_full => format!("{count} or more {state} messages"),
        count => counted(count, &format!("{state} message")),
    };
    let (meaning, column) = match state {
        MessageState::Retrying => (
            "A handler has failed, or the broker has refused the event. Each is tried again.",
            "Error",
        ),
        MessageState::Running => (
            "Their handlers had been running for more than five seconds at the last heartbeat.",
            "Process",
        ),
        MessageState::Blocked => (
            "Each waits for an earlier message of its key, or for its stream.",
            "Waits for",
        ),
        MessageState::Scheduled => (
            "They were published with a delay, or are the next period of a schedule.",
            "Due",
        ),
        _ => ("", ""),
    };
    let name = state.to_string();
    let tabs = STATES.map(|other| {
        let address = filter.link(urls, "/messages", &[("state", &other.to_string())]);
        (address, capitalized(&other.to_string()), other == state)
    });
    let head = html! {
        th scope="col" { "Message" }
        th.more scope="col" { "Where" }
        th.more scope="col" { "Key" }
        th scope="col" { (column) }
        th.more scope="col" { "Since" }
    };
    // The order of the last failures would move the rows while the operator ticks them.
    let mut rows: Vec<_> = messages.iter().collect();
    if state == MessageState::Retrying {
        rows.sort_by_key(|message| message.message_id);
    }
    let rows = rows
        .into_iter()
        .map(|message| (message.id.clone(), cells(urls, message)));
    let main = html! {
        section.verdict {
            h1 { (title) }
            p { (meaning) @if !filter.is_empty() { " This list is filtered. " a href=(links::to_messages(urls, state, "")) { "Show all" } }
                @else if state == MessageState::Scheduled {
                    " " a href=(filter.link(urls, "/messages", &[("state", &name), ("text", SCHEDULE_PREFIX)])) { "Show only schedules" }
                }
            }
            (filter.form(&frame.overview, messages.iter().map(|it| &*it.event_type), Some(("state", &name))))
            (links::tabs(&tabs))
        }
        @if !messages.is_empty() { section #list { (selectable(user, &actions(state, TICKED), &head, rows)) } }
        @if let Some(last) = messages.last().filter(|_| is_full) {
            div.acts.bulk {
                span.soft { "Only " (PAGE_SIZE) " are shown." }
                @if last.consumer.is_none() {
                    a href=(filter.link(urls, "/messages", &[("state", &name), ("after", &last.id.to_string())])) { "Next page" }
                }
                @let all = Filter { after: String::new(), ..filter.clone() }.to_admin();
                @for (action, label) in actions(state, all.into()) { (button(user, &action, &format!("{label}: all that match"))) }
            }
        }
    };
    Page::new(Section::Messages, title, main)
}

fn cells(urls: &Urls, message: &PendingMessage) -> Markup {
    html! {
        (links::message_cell(urls, &message.id, Some(&message.event_type)))
        td.more { (links::consumer(urls, message.consumer.as_deref())) }
        td.more { @if let Some(key) = &message.key { (short_id(key)) } }
        td.text { (details(urls, message)) }
        td.more { (ago(message.since)) }
    }
}

fn details(urls: &Urls, message: &PendingMessage) -> Markup {
    html! {
        @match (message.state, &message.blocked_by) {
            (MessageState::Retrying, _) => {
                (message.error.as_deref().unwrap_or("unknown")) br;
                small.soft {
                    (message.attempts) @if let Some(most) = message.max_attempts { " of " (most) } " attempts failed. "
                    @match message.next_attempt_at { Some(at) => { "Next attempt " (due(at)) } None => "An attempt is running" }
                }
            }
            (MessageState::Running, _) => (message.process.as_deref().unwrap_or_default()),
            (MessageState::Blocked, Some(first)) if first.is_dead => {
                i.mark.stuck {} " dead letter " (links::message(urls, &first.id)) ", until you replay, discard or release it"
            }
            (MessageState::Blocked, Some(first)) => { i.mark.late {} " the earlier message " (links::message(urls, &first.id)) }
            (MessageState::Blocked, None) => { i.mark.late {} " its stream, or " a href=(urls.to("/processes")) { "the relay" } }
            (MessageState::Scheduled, _) => {
                @if let Some(at) = message.next_attempt_at { (due(at)) }
                @if let Some(name) = &message.name { br; small.soft { code { (name) } } }
            }
            _ => {}
        }
    }
}
