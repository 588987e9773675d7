//! The HTML document around every page.

use std::{fmt::Write as _, time::SystemTime};

use axum::{
    http::StatusCode,
    response::{Html, IntoResponse, Response},
};
use maud::{DOCTYPE, Markup, html};

use super::{
    text::{prose, rfc3339},
    urls::Urls,
};

/// The script reloads the content of a page that `is_live`.
pub(super) fn document(urls: &Urls, title: &str, is_live: bool, body: &Markup) -> Html<String> {
    let page = html! {
        (DOCTYPE)
        html lang="en" data-now=(rfc3339(SystemTime::now())) data-live[is_live] {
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
    // Escaping the whole document leaves no field that could be forgotten.
    Html(escape_invisible(&page.into_string()))
}

/// A page that shows nothing of the service.
pub(super) fn simple_page(urls: &Urls, title: &str, content: &Markup) -> Html<String> {
    let body = html! {
        header.top { div { a.brand href=(urls.to("/")) { b { "outbox" } } } }
        main #main { section.verdict.narrow { h1 { (title) } (content) } }
    };
    document(urls, title, false, &body)
}

pub(super) fn refusal(urls: &Urls, status: StatusCode, text: &str) -> Response {
    let page = simple_page(urls, "Refused", &html! { p { (prose(text)) } });
    (status, page).into_response()
}

/// Escapes control characters, and characters that reorder or hide text. The notation is JSON's, so JSON in a form
/// field keeps its meaning.
pub(super) fn escape_invisible(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        let misleads = matches!(
            c,
            '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}'
        );
        if misleads || c.is_control() && c != '\n' && c != '\t' {
            // Writing to a string cannot fail.
            let _ = write!(escaped, "\\u{:04x}", u32::from(c));
        } else {
            escaped.push(c);
        }
    }
    escaped
}
