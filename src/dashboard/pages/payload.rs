//! An opened payload, and the form to edit it.

use axum::{http::StatusCode, response::Response};
use maud::{Markup, html};

use crate::{
    admin::{Action, Admin, AdminError, MessageContent, MessageRef},
    dashboard::{
        auth::{Authenticated, Role, VerifiedForm},
        components::{
            buttons::{plan_form, submit},
            links,
        },
        document::escape_invisible,
        frame::{Frame, Page, Section},
        state::App,
        urls::with_query,
    },
    hex,
};

/// Opening is a `POST`, because the audit log records it.
pub(in crate::dashboard) async fn post(app: App, form: VerifiedForm) -> Response {
    if let Some(response) = form.forbidden(Role::Inspector) {
        return response;
    }
    let page = match load(&app.admin, &form).await {
        Ok(Some(page)) => page,
        Ok(None) => Page::failure(
            "The payload is gone",
            "the message was replayed, published or erased, or its copy has expired",
        )
        .status(StatusCode::NOT_FOUND),
        Err(error) => Page::error("The payload cannot be opened", &error),
    };
    Frame::load(&app, form.user).await.render(&page.snapshot())
}

async fn load(admin: &Admin, form: &VerifiedForm) -> Result<Option<Page>, AdminError> {
    let operator = &form.user.operator.name;
    if let Some(entry) = form.get("entry").and_then(|entry| entry.parse().ok()) {
        return Ok(admin
            .original(entry, operator)
            .await?
            .map(|payload| original(&payload)));
    }
    let Some(id) = form.get("id").and_then(|id| id.parse().ok()) else {
        return Ok(None);
    };
    let is_dead = !admin.dead_letters_of(&id).await?.is_empty();
    let content = admin.open(&id, operator).await?;
    Ok(content.map(|content| page(&form.user, &id, &content, is_dead)))
}

fn shown(payload: &[u8], text: Option<&str>) -> Markup {
    html! {
        @match text {
            Some(text) => pre.error { (text) },
            None => {
                p { "The payload is binary. These are its bytes as hexadecimal digits." }
                pre.error { @for line in payload.chunks(32) { (hex::encode(line)) "\n" } }
            },
        }
    }
}

fn original(payload: &[u8]) -> Page {
    let main = html! {
        section.verdict { h1 { "The payload before the edit" } (shown(payload, str::from_utf8(payload).ok())) }
    };
    Page::new(Section::AuditLog, "Payload", main)
}

fn page(user: &Authenticated, id: &MessageRef, content: &MessageContent, is_dead: bool) -> Page {
    // A form would change bytes that are not text, and characters that the page escapes.
    let text = content
        .text()
        .filter(|text| escape_invisible(text) == *text);
    let editor = text.map(|text| html! {
        // Browsers drop one line break after the start tag.
        label { "The new payload" textarea name="payload" rows="14" spellcheck="false" { "\n" (text) } }
        div.acts { (submit(&Action::Edit(id.clone(), Vec::new()), "Edit and replay")) }
    });
    let main = html! {
        section.verdict {
            p.count { "Message " (links::message(&user.urls, id)) }
            h1 { "Payload and headers" }
            (shown(&content.payload, content.text()))
        }
        @if is_dead && user.has(Role::Admin) {
            section {
                h2 { "Edit" }
                @match &editor {
                    Some(editor) => (plan_form(user, &with_query("/message", &[("id", &id.to_string())]), editor)),
                    None => p { "This payload is binary, or has bytes that a form would change. Edit it with " code { "outbox dead edit " (id) } "." },
                }
            }
        }
        section {
            table {
                caption { "Headers" }
                tbody { @for (name, value) in content.headers.iter() { tr { th scope="row" { (name) } td.text { code { (value) } } } } }
            }
        }
    };
    Page::new(Section::Other, "Payload", main)
}
