//! Shows the payload and the headers of a message, and the form that edits the payload of a dead letter.

use axum::{http::StatusCode, response::Response};
use maud::{Html, html};

use super::editor;
use crate::{
    admin::{Admin, AdminError, MessageContent, MessageRef},
    dashboard::{
        auth::{Authenticated, Role, VerifiedForm},
        components::links,
        frame::{Frame, Page, Section},
        state::App,
    },
};

/// Opens a payload. The request is a `POST`, because it adds an entry to the audit log.
pub(in crate::dashboard) async fn post(app: App, form: VerifiedForm) -> Response {
    if let Some(response) = form.forbidden(Role::Inspector) {
        return response;
    }
    let page = match app.promptly(load(&app.admin, &form)).await {
        Ok(Some(page)) => page,
        Ok(None) => Page::failure(
            "The payload is gone",
            "no copy of the message was found: it was erased, it belongs to other services, or the broker no longer keeps it",
        )
        .status(StatusCode::NOT_FOUND),
        Err(error) => Page::error("The payload cannot be opened", &error),
    };
    Frame::load(&app, form.user).await.render(&page.snapshot())
}

/// Reads the payload that the form names. Returns `None` if that payload no longer exists.
async fn load(admin: &Admin, form: &VerifiedForm) -> Result<Option<Page>, AdminError> {
    let operator = &form.user.operator.name;
    if let Some(entry) = form.get("entry").and_then(|entry| entry.parse().ok()) {
        let payload = admin.original(entry, operator).await?;
        return Ok(payload.map(|payload| original_page(&payload)));
    }
    let Some(id) = form.get("id").and_then(|id| id.parse().ok()) else {
        return Ok(None);
    };
    let letter = admin.dead_letters_of(&id).await?.pop();
    let Some(content) = admin.open(&id, operator).await? else {
        return Ok(None);
    };
    let editable = letter.filter(|_| form.user.has(Role::Admin));
    let editor = editable.map(|letter| editor::first(&form.user, &id, &letter, &content));
    Ok(Some(page(&form.user, &id, &content, editor)))
}

/// Renders a payload as `text`, or as hexadecimal digits if the payload is not text.
fn payload_block(payload: &[u8], text: Option<&str>) -> Html {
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

fn original_page(payload: &[u8]) -> Page {
    let main = html! {
        section.verdict {
            h1 { "The payload before the edit" }
            (payload_block(payload, str::from_utf8(payload).ok()))
        }
    };
    Page::new(Section::AuditLog, "Payload", main)
}

fn page(
    user: &Authenticated,
    id: &MessageRef,
    content: &MessageContent,
    editor: Option<Html>,
) -> Page {
    let main = html! {
        section.verdict {
            p.count { "Message " (links::message(&user.urls, id)) }
            h1 { "Payload and headers" }
            (payload_block(&content.payload, content.text()))
        }
        @for (consumer, json) in &content.checkpoints {
            section { h2 { "The last checkpoint in " (consumer) } pre.error { (json) } }
        }
        @if let Some(editor) = editor { section { h2 { "Edit" } (editor) } }
        section {
            table {
                caption { "Headers" }
                tbody {
                    @for (name, value) in content.headers.iter() {
                        tr { th scope="row" { (name) } td.text { code { (value) } } }
                    }
                }
            }
        }
    };
    Page::new(Section::Other, "Payload", main)
}
