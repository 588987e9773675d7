//! Shows one message: where it is, what has happened to it, what happens next, and its causes and effects.

use axum::{extract::Query, response::Response};
use maud::{Html, html};
use serde::Deserialize;

use super::{
    key_search::{self, SearchFilter},
    messages::{actions, progress},
};
use crate::{
    admin::{
        Action, Admin, AdminError, Component, DeadLetterId, DeadLetterSummary, EntryKind,
        HistoryEntry, Lineage, MessageHistory, MessageRef, MessageState, PendingMessage,
        PlacedState, Selection,
    },
    dashboard::{
        auth::Role,
        components::{
            buttons::{LabelledAction, button, open_payload},
            links,
            mark::{Mark, StateLabel},
            problems, search, timeline,
        },
        frame::{Frame, Page, Section},
        paging::Paging,
        state::App,
        text::{ago, counted, due, rfc3339, short_id},
    },
    health::{Problem, ProblemKind},
};

#[derive(Deserialize)]
pub(in crate::dashboard) struct MessageQuery {
    /// The id of a message, or an ordering key. The search field sends both under this name.
    id: String,
}

pub(in crate::dashboard) async fn get(
    app: App,
    frame: Frame,
    Query(query): Query<MessageQuery>,
    Query(filter): Query<SearchFilter>,
    Query(paging): Query<Paging>,
) -> Response {
    frame
        .show(load(&app.admin, &frame, &query.id, &filter, paging))
        .await
}

async fn load(
    admin: &Admin,
    frame: &Frame,
    wanted: &str,
    filter: &SearchFilter,
    paging: Paging,
) -> Result<Page, AdminError> {
    let history = match wanted.trim().parse() {
        Ok(id) => admin.history(&id).await?,
        Err(_) => MessageHistory::default(),
    };
    if !history.is_empty() {
        return load_message(admin, frame, wanted.trim(), &history).await;
    }

    // No message has this id, so the text is tried as a key, as the end of an id, and as the name of a timer. These searches
    // read many messages, so their pages are not reloaded periodically.
    let mut key = wanted;
    let mut found = admin.with_key(key).await?;
    // A key can end with a blank, but a pasted text often has one, too.
    if found.messages.is_empty() && key != key.trim() {
        key = key.trim();
        found = admin.with_key(key).await?;
    }
    let named = admin.ids_named(wanted).await?;
    if let ([], [id]) = (&found.messages[..], &named.messages[..]) {
        let history = admin.history(&(*id).into()).await?;
        return Ok(load_message(admin, frame, wanted, &history)
            .await?
            .snapshot());
    }
    if found.messages.is_empty() {
        found
            .gaps
            .extend(history.gaps.into_iter().chain(named.gaps));
        found.gaps.sort();
        found.gaps.dedup();
    }
    Ok(key_search::page(frame, key, filter, paging, &found, &named.messages).snapshot())
}

async fn load_message(
    admin: &Admin,
    frame: &Frame,
    wanted: &str,
    history: &MessageHistory,
) -> Result<Page, AdminError> {
    let mut blocking = Vec::new();
    for letter in &history.dead_letters {
        if admin.blocks_its_key(letter.id).await? {
            blocking.push(letter.id);
        }
    }
    // Each further search would wait for the time-out of an unavailable broker.
    let lineage = match history.message_id {
        Some(id) if history.search_error.is_none() => Some(admin.lineage(id).await?),
        _ => None,
    };
    Ok(page(frame, wanted, history, lineage.as_ref(), &blocking))
}

/// Builds the page of a message. `blocking` lists the message's dead letters that block later messages of their key.
fn page(
    frame: &Frame,
    wanted: &str,
    history: &MessageHistory,
    lineage: Option<&Lineage>,
    blocking: &[DeadLetterId],
) -> Page {
    let urls = frame.urls();
    let state = state(history);
    let event = history.event_type.as_deref().unwrap_or("The message");
    let title = format!("{event} {}", state.words);
    let (_, other_states) = split_states(history);
    let id = history
        .message_id
        .map_or_else(|| wanted.to_owned(), |id| id.to_string());
    let main = html! {
        section #verdict.verdict {
            div.lead {
                div {
                    p.count { "Message " (short_id(&id)) }
                    h1 { i class=(state.mark) {} " " (title) }
                    @if !other_states.is_empty() { p { "It is " (PlacedState::describe(other_states)) "." } }
                    @if let Some(error) = &history.search_error {
                        p { "The streams could not be searched, so this page can be incomplete:" }
                        pre.error { (error) }
                    }
                    (search::gaps(&history.gaps))
                    (facts(frame, history))
                }
                (next_steps(frame, history, blocking))
            }
        }
        div #details.lead {
            (timeline::section(urls, history))
            (copies(frame, history, blocking))
        }
        @if let Some(lineage) = lineage { (search::lineage(urls, lineage)) }
    };
    Page::new(Section::Other, title, main)
}

fn facts(frame: &Frame, history: &MessageHistory) -> Html {
    html! {
        dl.facts {
            @if let Some(key) = &history.key {
                div { dt { "Key" } dd { a href=(frame.urls().with("/message", &[("id", key)])) { (short_id(key)) } } }
            }
            @if let Some(at) = timeline::created_at(history) { div { dt { "Created" } dd { (ago(at)) } } }
            @if let Some(letter) = history.dead_letters.first() {
                div { dt { "Size" } dd { (counted(letter.size as u64, "byte")) } }
            }
            @if let Some(trace) = history.dead_letters.iter().find_map(|letter| letter.trace_id.as_ref()) {
                div { dt { "Trace" } dd { code { (trace) } } }
            }
        }
    }
}

/// Returns the state that needs an operator most, with the places that have it.
fn state(history: &MessageHistory) -> StateLabel {
    let (first, _) = split_states(history);
    let is_stuck = history
        .entries
        .iter()
        .any(|entry| entry.kind == EntryKind::Stuck);
    let mark = match history.state() {
        state if is_stuck && state.is_unfinished() => Mark::Stuck,
        state => search::mark(state),
    };
    match first {
        [] => StateLabel::new(mark, format!("is {}", MessageState::Unknown)),
        states => StateLabel::new(mark, format!("is {}", PlacedState::describe(states))),
    }
}

/// Divides the message's states into the most urgent one, and the others.
fn split_states(history: &MessageHistory) -> (&[PlacedState], &[PlacedState]) {
    history.states.split_at(
        history
            .states
            .partition_point(|placed| placed.state == history.state()),
    )
}

/// Returns the worst problem that can delay a message in `consumer`, or in the outbox if `consumer` is `None`.
fn obstacle<'a>(frame: &'a Frame, consumer: Option<&str>) -> Option<&'a Problem> {
    let is_about_single_messages = |problem: &Problem| {
        matches!(
            problem.kind(),
            ProblemKind::DeadLetters | ProblemKind::MessagesLost | ProblemKind::Retrying
        )
    };
    frame
        .overview
        .problems
        .iter()
        .filter(|problem| !is_about_single_messages(problem))
        .find(|problem| match problem.component() {
            Some(Component::Consumer(name)) => consumer == Some(&name),
            Some(_) => consumer.is_none(),
            None => false,
        })
}

/// Renders the box "What happens next", with one paragraph per location in which the message waits or is dead.
fn next_steps(frame: &Frame, history: &MessageHistory, blocking: &[DeadLetterId]) -> Html {
    let waiting: Vec<_> = history
        .entries
        .iter()
        .filter(|entry| timeline::is_waiting(entry))
        .collect();
    html! {
        @if !waiting.is_empty() || !history.dead_letters.is_empty() {
            div.first {
                h2 { "What happens next" }
                @for entry in waiting { (next_of_waiting(frame, history, entry)) }
                @for letter in &history.dead_letters { (next_of_dead(frame, history, letter, blocking)) }
            }
        }
    }
}

fn next_of_waiting(frame: &Frame, history: &MessageHistory, entry: &HistoryEntry) -> Html {
    let urls = frame.urls();
    let consumer = entry.consumer.as_deref();
    let pending = history
        .pending
        .iter()
        .find(|message| message.consumer == entry.consumer);
    html! {
        p {
            b { "In " (links::consumer(urls, consumer)) ": " }
            @match (entry.kind, &entry.link, pending.and_then(|message| message.next_attempt_at)) {
                (EntryKind::Stuck, Some(first), _) => { "nothing, while " (links::message(urls, first)) " blocks its key." }
                (EntryKind::Stuck, ..) => "nothing, while the consumer is paused or has no process.",
                (_, Some(first), _) => { "it follows the earlier message " (links::message(urls, first)) "." }
                (_, _, Some(at)) => { "it is due " (due(at)) "." }
                _ => {
                    "it "
                    @match pending {
                        Some(message) => { "is " (message.state) }
                        None => { "is " (MessageState::Waiting) }
                    }
                    "."
                }
            }
            @if let Some(message) = pending { " " (progress(message)) }
            @if let Some(problem) = obstacle(frame, consumer) { " Note: " (problems::title(problem)) "." }
        }
        div.acts {
            @for LabelledAction { action, label } in actions_of_waiting(history, entry, pending) {
                (button(&frame.user, &action, label))
            }
        }
    }
}

fn actions_of_waiting(
    history: &MessageHistory,
    entry: &HistoryEntry,
    pending: Option<&PendingMessage>,
) -> Vec<LabelledAction> {
    let mut actions = pending.map_or_else(Vec::new, |message| {
        actions(message.state, message.id.clone().into())
    });
    let is_scheduled = pending.is_some_and(|message| message.state == MessageState::Scheduled);
    if let Some(id) = history.message_id.filter(|_| !is_scheduled) {
        // An event of the outbox is cancelled in its consumers, which know it only by its own id.
        let consumer = entry.consumer.clone();
        let cancel = Action::Cancel(MessageRef::Message { consumer, id }.into());
        actions.retain(|other| !matches!(other.action, Action::Cancel(_)));
        actions.push(LabelledAction::new(cancel, "Cancel"));
    }
    actions
}

fn next_of_dead(
    frame: &Frame,
    history: &MessageHistory,
    letter: &DeadLetterSummary,
    blocking: &[DeadLetterId],
) -> Html {
    let consumer = letter.consumer.as_deref();
    let label = consumer.map_or("Replay".to_owned(), |name| format!("Replay to {name}"));
    html! {
        p {
            b { "In " (links::consumer(frame.urls(), consumer)) ": " } "nothing, until you replay or discard it."
            @if history.states.iter().any(|placed| placed.consumer == letter.consumer && placed.state == MessageState::Handled) {
                " The consumer has handled another copy, so a replay only removes the dead letter."
            }
            @if blocking.contains(&letter.id) { " Later messages of its key wait for it." }
            @if let Some(problem) = obstacle(frame, consumer) {
                " A replay may not help yet: " (problems::title(problem)) "."
            }
        }
        (button(&frame.user, &Action::Replay(letter.id.into()), &label))
    }
}

/// Returns a copy of the message whose payload can be opened, or `None` if no copy was found.
fn openable_copy(history: &MessageHistory) -> Option<MessageRef> {
    let discarded = history
        .discarded
        .first()
        .map(|message| &message.dead_letter);
    if let Some(letter) = history.dead_letters.first().or(discarded) {
        return Some(letter.id.into());
    }
    let has_copy =
        |entry: &HistoryEntry| entry.kind == EntryKind::Published || timeline::is_waiting(entry);
    let id = history
        .message_id
        .filter(|_| history.entries.iter().any(has_copy))?;
    Some(id.into())
}

/// Renders the stored copies of the message, with the buttons that open, discard, restore and erase them.
fn copies(frame: &Frame, history: &MessageHistory, blocking: &[DeadLetterId]) -> Html {
    let user = &frame.user;
    let owner = |letter: &DeadLetterSummary| {
        letter
            .consumer
            .clone()
            .unwrap_or_else(|| "the outbox".to_owned())
    };
    html! {
        section #payload.copies {
            h2 { "Payload and headers" }
            div.sealed {
                @match openable_copy(history) {
                    Some(id) if user.has(Role::Inspector) => {
                        p {
                            "Closed, because they can contain personal data. So are the checkpoints of a job. "
                            "The audit log records who opens them."
                         }
                        (open_payload(user, "id", &id.to_string(), "Open"))
                    }
                    Some(_) => p { "Your role may not open them." },
                    None => p {
                        "The broker no longer keeps them, or cannot be searched."
                    },
                }
            }
            @for letter in &history.dead_letters {
                h2 { "The dead letter of " (owner(letter)) }
                p {
                    code { (letter.id) }
                    @if letter.replays > 0 { ", replayed " (counted(letter.replays.into(), "time")) " before" }
                }
                div.acts {
                    @if user.has(Role::Admin) { (open_payload(user, "id", &letter.id.to_string(), "Open and edit")) }
                    (button(user, &Action::Discard(letter.id.into()), "Discard"))
                    @if blocking.contains(&letter.id) {
                        (button(user, &Action::ReleaseKey(letter.id.into()), "Release its key"))
                    }
                }
            }
            @for copy in &history.discarded {
                @let selection = Selection::from(copy.dead_letter.id);
                h2 { "The " (copy.state) " copy of " (owner(&copy.dead_letter)) }
                p {
                    @if let Some(at) = copy.due_at { "It was due at " (rfc3339(at)) ". " }
                    "It is deleted " (due(copy.expires_at)) "."
                }
                div.acts {
                    (button(user, &Action::Restore(selection.clone()), "Restore"))
                    (button(user, &Action::Erase(selection), "Erase"))
                }
            }
        }
    }
}
