//! Links between pages.

use maud::{Markup, html};
use uuid::Uuid;

use crate::{
    admin::{MessageRef, MessageState, View},
    dashboard::{text::short_id, urls::Urls},
};

pub(in crate::dashboard) fn to_view(urls: &Urls, view: &View) -> String {
    match view {
        View::Processes => urls.to("/processes"),
        View::Consumer(name) => urls.with("/consumer", &[("name", name)]),
        View::DeadLetters(name) => urls.with(
            "/dead-letters",
            &[("consumer", name.as_deref().unwrap_or_default())],
        ),
        View::Messages(state, name) => {
            to_messages(urls, *state, name.as_deref().unwrap_or_default())
        }
        View::Message(id) => urls.with("/message", &[("id", &id.to_string())]),
        _ => urls.to("/"),
    }
}

/// An empty `consumer` means all.
pub(in crate::dashboard) fn to_messages(
    urls: &Urls,
    state: MessageState,
    consumer: &str,
) -> String {
    urls.with(
        "/messages",
        &[("state", &state.to_string()), ("consumer", consumer)],
    )
}

/// The name of a consumer as a link. `None` is the outbox.
pub(in crate::dashboard) fn consumer(urls: &Urls, name: Option<&str>) -> Markup {
    html! {
        @match name {
            Some(name) => a href=(urls.with("/consumer", &[("name", name)])) { (name) },
            None => "the outbox",
        }
    }
}

pub(in crate::dashboard) fn message(urls: &Urls, id: &MessageRef) -> Markup {
    let shown = match id {
        MessageRef::Message { id, .. } => id.to_string(),
        other => other.to_string(),
    };
    html! { a href=(urls.with("/message", &[("id", &id.to_string())])) { (short_id(&shown)) } }
}

/// A table cell that names a message.
pub(in crate::dashboard) fn message_cell(
    urls: &Urls,
    id: &MessageRef,
    event_type: Option<&str>,
) -> Markup {
    html! { td { (message(urls, id)) @if let Some(name) = event_type { br; small.soft { (name) } } } }
}

pub(in crate::dashboard) fn by_uuid(urls: &Urls, id: Uuid) -> Markup {
    message(urls, &id.into())
}

/// The links between the listings of one section: their addresses, their names, and whether they are the current page.
pub(in crate::dashboard) fn tabs(tabs: &[(String, String, bool)]) -> Markup {
    html! {
        nav.tabs aria-label="Listings" {
            ul { @for (address, name, is_current) in tabs { li { a href=(address) aria-current=[is_current.then_some("page")] { (name) } } } }
        }
    }
}

pub(in crate::dashboard) fn dead_letter_tabs(urls: &Urls, current: &str) -> Markup {
    let pages = [
        ("/dead-letters", "By cause"),
        ("/dead-letter-list", "One by one"),
        ("/discarded", "Discarded"),
    ];
    tabs(&pages.map(|(path, name)| (urls.to(path), name.to_owned(), path == current)))
}
