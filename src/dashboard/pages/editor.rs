//! Renders the form that edits the payload of a dead letter, also after an error, with the text that the operator has typed.

use maud::{Html, html};

use crate::{
    admin::{Action, DeadLetterSummary, MessageContent, MessageRef},
    dashboard::{
        auth::{Authenticated, VerifiedForm},
        components::{
            buttons::{plan_form, submit},
            links,
        },
        document::escape_invisible,
        frame::{Page, Section},
        urls::with_query,
    },
};

/// Returns a text that changes when the letter is edited, because an edited letter is replayed, and dies at another time.
pub(in crate::dashboard) fn version(letter: &DeadLetterSummary) -> String {
    let since_1970 = letter.dead_at.duration_since(std::time::UNIX_EPOCH);
    since_1970.unwrap_or_default().as_micros().to_string()
}

/// Renders the editor with the stored payload.
pub(super) fn first(
    user: &Authenticated,
    id: &MessageRef,
    letter: &DeadLetterSummary,
    content: &MessageContent,
) -> Html {
    // Only plain text can be edited here. A form would corrupt a binary payload. It would also change invisible
    // characters, because every page replaces them with escapes.
    match content
        .text()
        .filter(|text| escape_invisible(text) == *text)
    {
        Some(text) => form(user, id, &version(letter), text, None),
        None => html! {
            p {
                "This payload is binary, or has bytes that a form would change. Edit it with "
                code { "outbox dead edit " (id) } "."
            }
        },
    }
}

/// Returns the page with the editor and the text of `sent`, below `notice`. `version` replaces the one that was opened.
pub(in crate::dashboard) fn again(
    sent: &VerifiedForm,
    id: &MessageRef,
    version: Option<&str>,
    notice: &Html,
) -> Page {
    let version = version.or(sent.get("version")).unwrap_or_default();
    let main = html! {
        section.verdict {
            p.count { "Message " (links::message(&sent.user.urls, id)) }
            h1 { "Edit the payload" }
            (notice)
        }
        section { (form(&sent.user, id, version, sent.get("payload").unwrap_or_default(), sent.get("reason"))) }
    };
    Page::new(Section::Other, "Edit the payload", main)
}

fn form(
    user: &Authenticated,
    id: &MessageRef,
    version: &str,
    text: &str,
    reason: Option<&str>,
) -> Html {
    let fields = html! {
        input type="hidden" name="version" value=(version);
        @if let Some(reason) = reason { input type="hidden" name="reason" value=(reason); }
        // Browsers drop one line break after `<textarea>`. A line break is added for the browser to drop, so that a
        // payload that begins with a line break keeps it.
        label { "The new payload" textarea name="payload" rows="14" spellcheck="false" { "\n" (text) } }
        div.acts { (submit(&Action::Edit(id.clone(), Vec::new()), "Edit and replay")) }
    };
    plan_form(
        user,
        &with_query("/message", &[("id", &id.to_string())]),
        &fields,
    )
}
