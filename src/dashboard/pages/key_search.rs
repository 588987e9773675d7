//! Shows the messages with an ordering key: first their counts per subject and state, and then the latest ones.

use axum::http::StatusCode;
use maud::html;
use serde::Deserialize;

use crate::{
    admin::{Action, LocatedMessage, LocatedState, MessageFilter, SearchResult, SubjectCount},
    dashboard::{
        components::{buttons::button, search},
        filter::PAGE_SIZE,
        frame::{Frame, Page, Section},
        text::counted,
    },
};

/// The row of the counts whose messages are listed. Without one, all messages are listed.
#[derive(Deserialize)]
pub(in crate::dashboard) struct SearchFilter {
    subject: Option<String>,
    state: Option<LocatedState>,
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
    found: &SearchResult<LocatedMessage>,
) -> Page {
    let SearchResult { messages, gaps, .. } = found;
    if messages.is_empty() {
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
    let listed = matching.iter().copied().take(PAGE_SIZE as usize);
    let noun = filter
        .state
        .map_or("message".to_owned(), |state| format!("{state} message"));
    let mut caption = counted(matching.len() as u64, &noun);
    if let Some(subject) = &filter.subject {
        caption = format!("{caption} on {subject}");
    }
    if matching.len() > PAGE_SIZE as usize {
        caption = format!("The latest {PAGE_SIZE} of {caption}");
    }
    let is_unfinished = |message: &&LocatedMessage| {
        (LocatedState::Retrying..=LocatedState::Scheduled).contains(&message.state)
    };
    let main = html! {
        section.verdict {
            h1.long { "Messages with the key " code { (key) } }
            (search::extent(gaps))
        }
        section #counts { (search::counts("Per subject and state", &SubjectCount::of(messages), link)) }
        section #list {
            div.acts.bulk {
                @if matching.len() < messages.len() { a href=(urls.with("/message", &[("id", key)])) { "Show all" } }
                @if matching.iter().any(is_unfinished) { (cancel_button(frame, key, filter)) }
            }
            (search::table(urls, Some(&caption), listed))
        }
    };
    Page::new(Section::Other, "Messages of a key", main)
}

fn cancel_button(frame: &Frame, key: &str, filter: &SearchFilter) -> maud::Markup {
    let mut unfinished = MessageFilter::default();
    unfinished.key = Some(key.to_owned());
    unfinished.subject.clone_from(&filter.subject);
    let label = match filter.subject {
        Some(_) => "Cancel all unfinished messages of this key and subject",
        None => "Cancel all unfinished messages of this key",
    };
    button(&frame.user, &Action::Cancel(unfinished.into()), label)
}

fn not_found(key: &str, gaps: &[String]) -> Page {
    let main = html! {
        section.verdict {
            h1 { "No message was found" }
            p {
                "The search has found no message with the id or the ordering key " code { (key) } ". "
                "Old messages are deleted, and other services can have another database."
            }
            (search::extent(gaps))
        }
    };
    Page::new(Section::Other, "Not found", main).status(StatusCode::NOT_FOUND)
}
