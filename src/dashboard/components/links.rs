//! Builds the links between pages. The functions named `to_…` return an address, and the others render HTML.

use maud::{Html, html};
use uuid::Uuid;

use crate::{
    admin::{MessageRef, MessageState, View},
    dashboard::{filter::Filter, text::short_id, urls::Urls},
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
        #[cfg(feature = "sagas")]
        View::SagaDetails(saga) => urls.with("/saga", &[("name", &saga.name), ("key", &saga.key)]),
        _ => urls.to("/"),
    }
}

/// Returns the address of the list of messages in `state`. If `consumer` is empty, the list is not filtered.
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

/// Renders the name of a consumer as a link to its page. For `None`, renders the words "the outbox".
pub(in crate::dashboard) fn consumer(urls: &Urls, name: Option<&str>) -> Html {
    html! {
        @match name {
            Some(name) => a href=(urls.with("/consumer", &[("name", name)])) { (name) },
            None => "the outbox",
        }
    }
}

pub(in crate::dashboard) fn message(urls: &Urls, id: &MessageRef) -> Html {
    let shown = match id {
        MessageRef::Message { id, .. } => id.to_string(),
        other => other.to_string(),
    };
    html! { a href=(urls.with("/message", &[("id", &id.to_string())])) { (short_id(&shown)) } }
}

/// Renders a table cell with a link to a message, and the message's event type below the link.
pub(in crate::dashboard) fn message_cell(
    urls: &Urls,
    id: &MessageRef,
    event_type: Option<&str>,
) -> Html {
    html! { td { (message(urls, id)) @if let Some(name) = event_type { br; small.soft { (name) } } } }
}

/// Renders the cells of a message, its consumer and its key. A phone shows the key in the first cell.
pub(in crate::dashboard) fn identity_cells(
    urls: &Urls,
    id: &MessageRef,
    event_type: Option<&str>,
    consumer_name: Option<&str>,
    key: Option<&str>,
) -> Html {
    html! {
        td {
            (message(urls, id))
            @if let Some(name) = event_type { br; small.soft { (name) } }
            @if let Some(key) = key { div.less { (self::key(key)) } }
        }
        td.more { (consumer(urls, consumer_name)) }
        td.more { @if let Some(key) = key { (self::key(key)) } }
    }
}

/// Renders a key in a table. A long key shows its first lines, and all of its text on hover.
pub(in crate::dashboard) fn key(key: &str) -> Html {
    html! { span.key title=(key) { (short_id(key)) } }
}

pub(in crate::dashboard) fn by_uuid(urls: &Urls, id: Uuid) -> Html {
    message(urls, &id.into())
}

/// The link to one of several related listings.
pub(in crate::dashboard) struct Tab {
    pub(in crate::dashboard) address: String,
    pub(in crate::dashboard) name: String,
    pub(in crate::dashboard) is_current: bool,
}

pub(in crate::dashboard) fn tabs(tabs: &[Tab]) -> Html {
    html! {
        nav.tabs aria-label="Listings" {
            ul {
                @for tab in tabs {
                    li { a href=(tab.address) aria-current=[tab.is_current.then_some("page")] { (tab.name) } }
                }
            }
        }
    }
}

pub(in crate::dashboard) fn dead_letter_tabs(urls: &Urls, filter: &Filter, current: &str) -> Html {
    let pages = [
        ("/dead-letters", "By cause"),
        ("/dead-letter-list", "One by one"),
        ("/discarded", "Discarded"),
    ];
    tabs(&pages.map(|(path, name)| Tab {
        address: filter.link(urls, path, &[]),
        name: name.to_owned(),
        is_current: path == current,
    }))
}
