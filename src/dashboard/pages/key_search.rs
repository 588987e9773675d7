//! Shows the messages with an ordering key: first their counts per subject and state, and then the latest ones.

use std::collections::BTreeSet;

use axum::http::StatusCode;
use maud::{Html, html};
use serde::Deserialize;
use uuid::Uuid;

use crate::{
    admin::{Action, LocatedMessage, MessageFilter, MessageState, SearchResult, SubjectCount},
    dashboard::{
        components::{buttons::button, search},
        frame::{Frame, Page, Section},
        paging::Paging,
        text::counted,
        urls::Urls,
    },
};

/// The most tenants that get their own button.
const MOST_TENANTS: usize = 10;

/// The row of the counts whose messages are listed. Without one, all messages are listed.
#[derive(Deserialize)]
pub(in crate::dashboard) struct SearchFilter {
    subject: Option<String>,
    state: Option<MessageState>,
}

impl SearchFilter {
    fn admits(&self, message: &LocatedMessage) -> bool {
        self.subject
            .as_ref()
            .is_none_or(|subject| *subject == message.subject)
            && self.state.is_none_or(|state| state == message.state)
    }
}

pub(super) fn page(
    frame: &Frame,
    key: &str,
    filter: &SearchFilter,
    paging: Paging,
    found: &SearchResult<LocatedMessage>,
    named: &[Uuid],
) -> Page {
    let SearchResult { messages, gaps, .. } = found;
    if messages.is_empty() && named.is_empty() {
        return not_found(key, gaps);
    }
    let urls = frame.urls();
    let link = |count: &SubjectCount| {
        let state = count.state.to_string();
        Some(urls.with(
            "/message",
            &[("id", key), ("subject", &count.subject), ("state", &state)],
        ))
    };
    let matching = Vec::from_iter(
        messages
            .iter()
            .rev()
            .filter(|message| filter.admits(message)),
    );
    let state = filter
        .state
        .map(|state| state.to_string())
        .unwrap_or_default();
    let page_link = |page: &str| {
        urls.with(
            "/message",
            &[
                ("id", key),
                ("subject", filter.subject.as_deref().unwrap_or_default()),
                ("state", &state),
                ("page", page),
            ],
        )
    };
    let noun = filter
        .state
        .map_or("message".to_owned(), |state| format!("{state} message"));
    let mut caption = counted(matching.len() as u64, &noun);
    if let Some(subject) = &filter.subject {
        caption = format!("{caption} on {subject}");
    }

    let main = html! {
        section.verdict {
            h1.long { "Messages with the key " code { (key) } }
            (search::extent(gaps))
            (named_messages(urls, named))
        }
        section #counts { (search::counts("Per subject and state", &SubjectCount::of(messages), link)) }
        section #list {
            div.acts.bulk {
                @if matching.len() < messages.len() { a href=(urls.with("/message", &[("id", key)])) { "Show all" } }
                (cancel_buttons(frame, key, filter, &matching))
            }
            (search::table(urls, Some(&caption), paging.of(&matching).iter().copied()))
        }
        (paging.links(matching.len(), page_link))
    };
    Page::new(Section::Other, "Messages of a key", main)
}

/// Renders the buttons that cancel the `listed` messages. Two tenants can use one key, so each tenant has its own button.
fn cancel_buttons(
    frame: &Frame,
    key: &str,
    filter: &SearchFilter,
    listed: &[&LocatedMessage],
) -> Html {
    let unfinished = listed
        .iter()
        .filter(|message| message.state.is_unfinished());
    let tenants = BTreeSet::from_iter(unfinished.map(|message| message.tenant.as_deref()));
    let mut selection = MessageFilter::default();
    selection.key = Some(key.to_owned());
    selection.subject.clone_from(&filter.subject);
    selection.state = filter.state;
    let label = format!(
        "Cancel all {} messages",
        filter
            .state
            .map_or("unfinished".to_owned(), |state| state.to_string())
    );
    let cancel = |tenant: Option<&str>, label: &str| {
        let mut selection = selection.clone();
        selection.tenant = tenant.map(str::to_owned);
        selection.all_tenants = tenant.is_none() && tenants.len() > 1;
        button(&frame.user, &Action::Cancel(selection.into()), label)
    };
    html! {
        @for tenant in tenants.iter().flatten().take(MOST_TENANTS) { (cancel(Some(tenant), &format!("{label} of {tenant}"))) }
        @if tenants.len() > 1 {
            (cancel(None, &format!("{label} in all tenants")))
        } @else if tenants.contains(&None) {
            (cancel(None, &label))
        }
    }
}

/// Renders links to the messages whose id ends with the searched text, or whose timer has that name.
fn named_messages(urls: &Urls, named: &[Uuid]) -> Html {
    html! {
        @if !named.is_empty() {
            p {
                "This is the end of an id, or the name of a timer, for "
                @for (index, id) in named.iter().enumerate() {
                    @if index > 0 { ", " }
                    a href=(urls.with("/message", &[("id", &id.to_string())])) { code { (id) } }
                }
                "."
            }
        }
    }
}

fn not_found(key: &str, gaps: &[String]) -> Page {
    let main = html! {
        section.verdict {
            h1 { "No message was found" }
            p {
                "The search has found no message with the id, the ordering key or the timer's name " code { (key) } ". "
                "Old messages are deleted, and other services can have another database."
            }
            (search::extent(gaps))
        }
    };
    Page::new(Section::Other, "Not found", main).status(StatusCode::NOT_FOUND)
}
