//! Wraps the content of a page in an HTML document, and escapes characters that could mislead the operator.

use std::{fmt::Write as _, time::SystemTime};

use axum::{
    body::to_bytes,
    http::{StatusCode, header::CONTENT_TYPE},
    response::{self, IntoResponse, Response},
};
use maud::{DOCTYPE, Html, html};

use super::{
    text::{prose, rfc3339},
    urls::Urls,
};

/// The choice whether the script `live.js` keeps a page up to date.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Refresh {
    /// The script reloads the page's content periodically.
    Live,
    /// The page keeps the content that it had when it was loaded.
    Snapshot,
}

pub(super) fn document(
    urls: &Urls,
    title: &str,
    refresh: Refresh,
    body: &Html,
) -> response::Html<String> {
    let page = html! {
        (DOCTYPE)
        html lang="en" data-now=(rfc3339(SystemTime::now())) data-live[refresh == Refresh::Live] {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width";
                meta name="color-scheme" content="light dark";
                title { (title) " · outbox" }
                link rel="icon" href=(urls.to("/outbox.svg"));
                link rel="stylesheet" href=(urls.to("/style.css"));
                script src=(urls.to("/live.js")) defer {}
            }
            body {
                a.skip href="#main" { "Skip to the content" }
                p #stale role="alert" hidden {}
                (body)
            }
        }
    };
    // The whole document is escaped at once, so that no page can forget to escape an error text or a key.
    response::Html(escape_invisible(&page.into_string()))
}

/// Renders a page that a visitor may see without signing in. The page has no navigation, and no data of the service.
pub(super) fn simple_page(urls: &Urls, title: &str, content: &Html) -> response::Html<String> {
    let body = html! {
        header.top { div { a.brand href=(urls.to("/")) { b { "outbox" } } } }
        main #main { section.verdict.narrow { h1 { (title) } (content) } }
    };
    document(urls, title, Refresh::Snapshot, &body)
}

/// Returns a page that explains why a request was refused.
pub(super) fn refusal(urls: &Urls, status: StatusCode, text: &str) -> Response {
    refusal_with(urls, status, text, &html! {})
}

/// Works like [`refusal`], with `more` below the text.
pub(super) fn refusal_with(urls: &Urls, status: StatusCode, text: &str, more: &Html) -> Response {
    let page = simple_page(urls, "Refused", &html! { p { (prose(text)) } (more) });
    (status, page).into_response()
}

/// Replaces axum's plain answer to a wrong address or form with a page.
pub(super) async fn explain_rejection(urls: &Urls, response: Response) -> Response {
    let status = response.status();
    let content_type = response.headers().get(CONTENT_TYPE);
    if !status.is_client_error()
        || content_type.is_some_and(|value| value.as_bytes().starts_with(b"text/html"))
    {
        return response;
    }
    let details = to_bytes(response.into_body(), 1000)
        .await
        .unwrap_or_default();
    let details = String::from_utf8_lossy(&details);
    let text = match status {
        StatusCode::NOT_FOUND => "The dashboard has no page with this address.",
        StatusCode::METHOD_NOT_ALLOWED => {
            "This address answers only a button of the dashboard. Nothing was changed."
        }
        StatusCode::PAYLOAD_TOO_LARGE => {
            "This form is too large. Nothing was changed. Use the command instead."
        }
        _ => "A part of this address or form is missing, or is not valid. Nothing was changed.",
    };
    let content = html! {
        p { (text) " " a href=(urls.to("/")) { "Go to the overview" } }
        @if let Some((_, cause)) = details.split_once(": ") { pre.error { (cause) } }
    };
    (status, simple_page(urls, "There is no such page", &content)).into_response()
}

/// Escapes control characters, and characters that reorder or hide text. The escapes use JSON's notation `\u0000`, so
/// that JSON in a form field keeps its meaning.
pub(super) fn escape_invisible(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if is_invisible(c) {
            // Writing to a string cannot fail.
            let _ = write!(escaped, "\\u{:04x}", u32::from(c));
        } else {
            escaped.push(c);
        }
    }
    escaped
}

fn is_invisible(c: char) -> bool {
    match c {
        '\n' | '\t' => false,
        // These characters set the direction of text, separate lines, or have no width.
        '\u{61c}'
        | '\u{200b}'
        | '\u{200e}'
        | '\u{200f}'
        | '\u{2028}'..='\u{202e}'
        | '\u{2060}'..='\u{2069}'
        | '\u{feff}' => true,
        _ => c.is_control(),
    }
}
