//! Lists the messages that are waiting, retrying, running, blocked or scheduled.

use std::time::Duration;

use axum::{
    extract::Query,
    response::{IntoResponse, Redirect, Response},
};
use maud::{Markup, html};
use serde::Deserialize;

use crate::{
    admin::{
        Action, HeldReason, MessageState, Overview, PendingMessage, ScheduleSummary, SearchResult,
        Selection,
    },
    dashboard::{
        components::{
            buttons::{LabelledAction, SelectableRow, TICKED, button, selectable},
            links::{self, Tab},
            search, totals,
        },
        filter::{Filter, HiddenField, PAGE_SIZE},
        frame::{Frame, Page, Section},
        state::App,
        text::{ago, capitalized, counted, due, number, short_id},
        urls::Urls,
    },
};

const STATES: [MessageState; 5] = [
    MessageState::Retrying,
    MessageState::Running,
    MessageState::Blocked,
    MessageState::Scheduled,
    MessageState::Waiting,
];

#[derive(Deserialize)]
pub(in crate::dashboard) struct MessagesQuery {
    state: Option<MessageState>,
}

pub(in crate::dashboard) async fn get(
    app: App,
    frame: Frame,
    Query(filter): Query<Filter>,
    Query(query): Query<MessagesQuery>,
) -> Response {
    let Some(state) = query.state else {
        // The address names no state, so the first state that has messages is chosen. A redirect puts that state into
        // the address. Otherwise a periodic reload could choose another state, and replace the list that the operator
        // is reading.
        let state = STATES
            .into_iter()
            .find(|state| has_messages(&frame.overview, *state));
        let list = links::to_messages(frame.urls(), state.unwrap_or(MessageState::Retrying), "");
        return Redirect::to(&list).into_response();
    };
    let load = async {
        let found = app.admin.search_messages(state, &filter.to_admin()).await?;
        let schedules = match state {
            MessageState::Scheduled if filter.is_empty() => app.admin.schedules().await?,
            _ => Vec::new(),
        };
        Ok(page(&frame, state, &filter, &found, &schedules))
    };
    frame.show(load).await
}

fn has_messages(overview: &Overview, state: MessageState) -> bool {
    let blocked_keys: u64 = overview
        .consumers
        .iter()
        .flat_map(|consumer| &consumer.progress)
        .map(|progress| progress.blocked_keys)
        .sum();
    let count = match state {
        MessageState::Retrying => totals::retrying(overview),
        MessageState::Running => Some(totals::long_running(overview, None)),
        MessageState::Blocked => {
            totals::held(overview, HeldReason::Blocked).map(|held| held + blocked_keys)
        }
        MessageState::Scheduled => totals::held(overview, HeldReason::Scheduled),
        MessageState::Waiting => totals::all_backlogs(overview),
        _ => None,
    };
    count.is_some_and(|count| count > 0)
}

/// Returns the actions that an operator can apply to messages in `state`.
pub(super) fn actions(state: MessageState, selection: Selection) -> Vec<LabelledAction> {
    let mut actions = match state {
        MessageState::Retrying => vec![
            LabelledAction::new(Action::RetryNow(selection.clone()), "Retry now"),
            LabelledAction::new(Action::DeadLetterNow(selection.clone()), "Dead-letter now"),
        ],
        MessageState::Scheduled => {
            let publish = Action::Reschedule(selection.clone(), Duration::ZERO);
            vec![LabelledAction::new(publish, "Publish now")]
        }
        _ => Vec::new(),
    };
    actions.push(LabelledAction::new(Action::Cancel(selection), "Cancel"));
    actions
}

fn page(
    frame: &Frame,
    state: MessageState,
    filter: &Filter,
    found: &SearchResult<PendingMessage>,
    schedules: &[ScheduleSummary],
) -> Page {
    let SearchResult { messages, gaps, .. } = found;
    let urls = frame.urls();
    let is_full = messages.len() >= PAGE_SIZE as usize;
    let title = match messages.len() as u64 {
        0 if gaps.is_empty() => format!("No {state} messages"),
        0 => format!("No {state} messages were found"),
        count if is_full || !gaps.is_empty() => format!("{count} or more {state} messages"),
        count => counted(count, &format!("{state} message")),
    };
    let state_name = state.to_string();
    let state_field = HiddenField {
        name: "state",
        value: &state_name,
    };
    let events = messages.iter().map(|message| &*message.event_type);
    let tabs = STATES.map(|tab_state| Tab {
        address: filter.link(urls, "/messages", &[("state", &tab_state.to_string())]),
        name: capitalized(&tab_state.to_string()),
        is_current: tab_state == state,
    });
    let main = html! {
        section.verdict {
            h1 { (title) }
            p {
                (explanation(state))
                @if !filter.is_empty() {
                    " This list is filtered. " a href=(links::to_messages(urls, state, "")) { "Show all" }
                }
            }
            (search::gaps(gaps))
            (filter.form(&frame.overview, events, Some(state_field)))
            (links::tabs(&tabs))
        }
        @if !schedules.is_empty() { section #schedules { (schedules_table(frame, schedules)) } }
        @if !messages.is_empty() { section #list { (table(frame, state, messages)) } }
        @if is_full && let Some(last) = messages.last() { (full_page_footer(frame, state, filter, last)) }
    };
    Page::new(Section::Messages, title, main)
}

const fn explanation(state: MessageState) -> &'static str {
    match state {
        MessageState::Retrying => {
            "A handler has failed, or the broker has refused the event. Each is tried again."
        }
        MessageState::Running => {
            "Their handlers had been running for more than five seconds at the last heartbeat."
        }
        MessageState::Blocked => "Each waits for an earlier message of its key, or for its stream.",
        MessageState::Scheduled => {
            "They were published with a delay, or are the next period of a schedule."
        }
        MessageState::Waiting => {
            "They are published, and their consumer has yet to handle them. This includes retrying, running and blocked messages."
        }
        _ => "",
    }
}

fn table(frame: &Frame, state: MessageState, messages: &[PendingMessage]) -> Markup {
    let details_heading = match state {
        MessageState::Retrying => "Error",
        MessageState::Running => "Progress",
        MessageState::Blocked | MessageState::Waiting => "Waits for",
        MessageState::Scheduled => "Due",
        _ => "",
    };
    let head = html! {
        th scope="col" { "Message" }
        th.more scope="col" { "Where" }
        th.more scope="col" { "Key" }
        th scope="col" { (details_heading) }
        th.more scope="col" { "Since" }
    };
    // Retrying messages are sorted by id. In the order of their last failures, each reload would move the rows while
    // the operator ticks them.
    let mut sorted: Vec<_> = messages.iter().collect();
    if state == MessageState::Retrying {
        sorted.sort_by_key(|message| message.message_id);
    }
    let rows = sorted.into_iter().map(|message| SelectableRow {
        id: message.id.clone(),
        cells: cells(frame.urls(), message),
    });
    selectable(&frame.user, &actions(state, TICKED), &head, rows)
}

fn schedules_table(frame: &Frame, schedules: &[ScheduleSummary]) -> Markup {
    html! {
        h2 { "Schedules" }
        table.list {
            thead {
                tr {
                    th scope="col" { "Schedule" }
                    th scope="col" { "Last run" }
                    th scope="col" { "Next run" }
                    td {}
                }
            }
            tbody {
                @for schedule in schedules {
                    tr {
                        td { code { (schedule.name) } }
                        td { @match schedule.last_run_at { Some(at) => (ago(at)), None => "never" } }
                        td { @match schedule.next_run_at { Some(at) => (due(at)), None => "not set" } }
                        td { @if !schedule.timers.is_empty() { (button(&frame.user, &schedule.run_now(), "Run now")) } }
                    }
                }
            }
        }
    }
}

/// Renders the ways to reach the messages that do not fit on the page: the next page, and actions for all matches.
fn full_page_footer(
    frame: &Frame,
    state: MessageState,
    filter: &Filter,
    last: &PendingMessage,
) -> Markup {
    let mut all_pages = filter.to_admin();
    all_pages.after = None;
    all_pages.state = Some(state);
    html! {
        div.acts.bulk {
            span.soft { "Only " (PAGE_SIZE) " are shown." }
            @if last.consumer.is_none() {
                @let next_page = [("state", &*state.to_string()), ("after", &*last.id.to_string())];
                a href=(filter.link(frame.urls(), "/messages", &next_page)) { "Next page" }
            }
            @for LabelledAction { action, label } in actions(state, all_pages.into()) {
                (button(&frame.user, &action, &format!("{label}: all that match")))
            }
        }
    }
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

/// Says how many checkpoints a job has saved. Their values can contain personal data, and are opened with the payload.
pub(super) fn progress(message: &PendingMessage) -> Markup {
    html! {
        @if let Some(progress) = message.progress {
            "Checkpoint " (number(progress.checkpoints)) " was saved " (ago(progress.saved_at)) "."
        }
    }
}

fn details(urls: &Urls, message: &PendingMessage) -> Markup {
    html! {
        @match (message.state, &message.blocked_by) {
            (MessageState::Retrying, _) => {
                (message.error.as_deref().unwrap_or("unknown")) br;
                small.soft {
                    (message.attempts) @if let Some(most) = message.max_attempts { " of " (most) } " attempts failed. "
                    @match message.next_attempt_at {
                        Some(at) => { "Next attempt " (due(at)) }
                        None => "An attempt is running",
                    }
                    @if message.progress.is_some() { ". " (progress(message)) }
                }
            }
            (MessageState::Waiting, _) => { "consumer " (links::consumer(urls, message.consumer.as_deref())) }
            (MessageState::Running, _) => {
                @if message.progress.is_some() { (progress(message)) } @else { "No checkpoint." }
                br; small.soft { (message.process.as_deref().unwrap_or_default()) }
            }
            (MessageState::Blocked, Some(first)) if first.is_dead => {
                i.mark.stuck {} " dead letter " (links::message(urls, &first.id))
                ", until you replay, discard or release it"
            }
            (MessageState::Blocked, Some(first)) => {
                i.mark.late {} " the earlier message " (links::message(urls, &first.id))
            }
            (MessageState::Blocked, None) if message.consumer.is_some() => {
                i.mark.late {} " a free slot of its key or tenant"
            }
            (MessageState::Blocked, None) => {
                i.mark.late {} " its stream, or " a href=(urls.to("/processes")) { "the relay" }
            }
            (MessageState::Scheduled, _) => {
                @if let Some(at) = message.next_attempt_at { (due(at)) }
                @if let Some(name) = &message.name { br; small.soft { code { (name) } } }
            }
            _ => {}
        }
    }
}
