//! Lists the messages that are waiting, retrying, running, blocked or scheduled.

use std::time::Duration;

use axum::{
    extract::Query,
    response::{IntoResponse, Redirect, Response},
};
use maud::{Html, html};
use serde::Deserialize;

use crate::{
    admin::{
        Action, Backlog, HeldReason, MessageState, Overview, PendingMessage, ScheduleSummary,
        SearchResult, Selection,
    },
    dashboard::{
        components::{
            buttons::{LabelledAction, SelectableRow, TICKED, button, for_all, selectable},
            links::{self, Tab},
            search, totals,
        },
        filter::{Filter, HiddenField},
        frame::{Frame, Page, Section},
        paging::Paging,
        state::App,
        text::{ago, capitalized, counted, due, number},
        urls::Urls,
    },
};

#[derive(Deserialize)]
pub(in crate::dashboard) struct MessagesQuery {
    state: Option<MessageState>,
}

pub(in crate::dashboard) async fn get(
    app: App,
    frame: Frame,
    Query(filter): Query<Filter>,
    Query(query): Query<MessagesQuery>,
    Query(paging): Query<Paging>,
) -> Response {
    let Some(state) = query.state else {
        // The address names no state, so the first state that has messages is chosen. A redirect puts that state into
        // the address. Otherwise a periodic reload could choose another state, and replace the list that the operator
        // is reading.
        let state = first_filled(&app, &frame.overview, &filter).await;
        let state = state.unwrap_or(MessageState::Retrying).to_string();
        let list = filter.link(frame.urls(), "/messages", &[("state", &state)]);
        return Redirect::to(&list).into_response();
    };
    let load = async {
        let mut wanted = filter.for_all_pages();
        wanted.limit = paging.limit();
        let found = app.admin.search_messages(state, &wanted).await?;
        let schedules = match state {
            MessageState::Scheduled if filter.is_empty() => app.admin.schedules().await?,
            _ => Vec::new(),
        };
        let page = page(&frame, state, &filter, paging, &found, &schedules);
        // A filter can read a large backlog to its end, which no periodic reload should repeat.
        let is_large = totals::all_backlogs(&frame.overview)
            .is_some_and(|count| count >= Backlog::COUNT_LIMIT);
        Ok(if is_large && !filter.is_empty() {
            page.snapshot()
        } else {
            page
        })
    };
    frame.show(load).await
}

async fn first_filled(app: &App, overview: &Overview, filter: &Filter) -> Option<MessageState> {
    let mut wanted = filter.for_all_pages();
    wanted.limit = 1;
    if filter.is_empty() {
        return MessageState::UNFINISHED
            .into_iter()
            .find(|state| has_messages(overview, *state));
    }
    for state in [
        MessageState::Retrying,
        MessageState::Running,
        MessageState::Blocked,
    ] {
        if app
            .promptly(app.admin.messages(state, &wanted))
            .await
            .is_ok_and(|found| !found.is_empty())
        {
            return Some(state);
        }
    }
    Some(MessageState::Waiting)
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
    paging: Paging,
    found: &SearchResult<PendingMessage>,
    schedules: &[ScheduleSummary],
) -> Page {
    let SearchResult { messages, gaps, .. } = found;
    let urls = frame.urls();

    let title = match messages.len() as u64 {
        0 if gaps.is_empty() => format!("No {state} messages"),
        0 => format!("No {state} messages were found"),
        count if count > paging.end().into() => {
            format!("More than {} {state} messages", number(paging.end().into()))
        }
        count if !gaps.is_empty() => format!("{count} or more {state} messages"),
        count => counted(count, &format!("{state} message")),
    };
    let state_name = state.to_string();
    let state_field = HiddenField {
        name: "state",
        value: &state_name,
    };
    let events = messages.iter().map(|message| &*message.event_type);
    let tabs = MessageState::UNFINISHED.map(|tab_state| Tab {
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
        @if !messages.is_empty() || !filter.is_empty() {
            section #list {
                (for_all(&frame.user, &actions_for_all(state, filter)))
                @if !messages.is_empty() { (table(frame, state, paging.of(messages))) }
            }
        }
        (paging.links(messages.len(), |page| filter.link(urls, "/messages", &[("state", &state_name), ("page", page)])))
    };
    Page::new(Section::Messages, title, main)
}

const fn explanation(state: MessageState) -> &'static str {
    match state {
        MessageState::Retrying => {
            "A handler has failed, or the broker has refused the event. Each is tried again."
        }
        MessageState::Running => {
            "Their handlers run. A handler with a transaction is listed after five to ten seconds."
        }
        MessageState::Blocked => {
            "Each waits for other messages of its key or tenant, or for its stream."
        }
        MessageState::Scheduled => {
            "They were published with a delay, or are the next period of a schedule."
        }
        MessageState::Waiting => {
            "Each waits for its consumer, the oldest first. Retrying, running and blocked messages have their own lists."
        }
        _ => "",
    }
}

fn table(frame: &Frame, state: MessageState, messages: &[PendingMessage]) -> Html {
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
    let rows = messages.iter().map(|message| SelectableRow {
        id: message.id.clone(),
        cells: cells(frame.urls(), message),
    });
    selectable(&frame.user, &actions(state, TICKED), &head, rows)
}

fn schedules_table(frame: &Frame, schedules: &[ScheduleSummary]) -> Html {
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
                        td.text { code { (schedule.name) } }
                        td { @match schedule.last_run_at { Some(at) => (ago(at)), None => "never" } }
                        td { @match schedule.next_run_at { Some(at) => (due(at)), None => "not set: cancelled, or due" } }
                        td { @if !schedule.timers.is_empty() { (button(&frame.user, &schedule.run_now(), "Run now")) } }
                    }
                }
            }
        }
    }
}

/// Returns the actions for all messages that match `filter`, in `state` and on any page.
fn actions_for_all(state: MessageState, filter: &Filter) -> Vec<LabelledAction> {
    let in_any_state = filter.for_all_pages();
    let mut in_state = in_any_state.clone();
    in_state.state = Some(state);
    let mut actions = actions(state, in_state.into());
    for LabelledAction { action, label } in &mut actions {
        *label = match action {
            Action::RetryNow(_) => "Retry all now",
            Action::DeadLetterNow(_) => "Dead-letter all now",
            Action::Reschedule(..) => "Publish all now",
            _ => "Cancel all",
        };
    }
    // The jobs of a tenant change their states all the time.
    if !filter.is_empty() {
        actions.push(LabelledAction::new(
            Action::Cancel(in_any_state.into()),
            "Cancel in each state",
        ));
    }
    actions
}

fn cells(urls: &Urls, message: &PendingMessage) -> Html {
    html! {
        (links::identity_cells(urls, &message.id, Some(&message.event_type), message.consumer.as_deref(), message.key.as_deref()))
        td.text { (details(urls, message)) }
        td.more { (ago(message.since)) }
    }
}

/// Says how many checkpoints a job has saved. Their values can contain personal data, and are opened with the payload.
pub(super) fn progress(message: &PendingMessage) -> Html {
    html! {
        @if let Some(progress) = message.progress {
            "Checkpoint " (number(progress.checkpoints)) " was saved " (ago(progress.saved_at)) "."
        }
    }
}

fn details(urls: &Urls, message: &PendingMessage) -> Html {
    html! {
        @match (message.state, &message.blocked_by) {
            (MessageState::Retrying, _) => {
                (message.error.as_deref().unwrap_or("unknown")) br;
                small.soft {
                    (message.attempts) @if let Some(most) = message.max_attempts { " of " (most) } " attempts failed. "
                    @match message.next_attempt_at {
                        Some(at) => { "Next attempt " (due(at)) }
                        None => "The next attempt has begun",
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
                @if let Some(name) = &message.name { br; small.soft.key { code { (name) } } }
            }
            _ => {}
        }
    }
}
