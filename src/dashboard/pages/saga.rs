//! Shows one saga with its deadlines, open steps and messages, and opens its state.

use axum::{extract::Query, http::StatusCode, response::Response};
use maud::{Html, html};

use crate::{
    admin::{Action, MessageState, SagaDetails, SagaRef},
    dashboard::{
        auth::{Authenticated, Role, VerifiedForm, csrf_field},
        components::{buttons::button, links},
        frame::{Frame, Page, Section},
        state::App,
        text::{ago, counted, due, short_id},
        urls::Urls,
    },
};

pub(in crate::dashboard) async fn get(
    app: App,
    frame: Frame,
    Query(saga): Query<SagaRef>,
) -> Response {
    let load = async {
        Ok(match app.admin.saga(&saga).await? {
            Some(details) => page(&frame.user, &saga, &details),
            None => not_found(
                "There is no such saga",
                "the saga has not started, or was pruned",
            ),
        })
    };
    frame.show(load).await
}

/// Opens the state. The request is a `POST`, because it adds an entry to the audit log.
pub(in crate::dashboard) async fn post(app: App, form: VerifiedForm) -> Response {
    if let Some(response) = form.forbidden(Role::Inspector) {
        return response;
    }
    let field = |name| form.get(name).unwrap_or_default();
    let saga = SagaRef::new(field("name"), field("key"));
    let page = match app
        .promptly(app.admin.saga_state(&saga, &form.user.operator.name))
        .await
    {
        Ok(Some(state)) => state_page(&form.user.urls, &saga, &state),
        Ok(None) => not_found("The state is gone", "the saga was erased or pruned"),
        Err(error) => Page::error("The state cannot be opened", &error),
    };
    Frame::load(&app, form.user).await.render(&page.snapshot())
}

fn not_found(title: &str, why: &str) -> Page {
    Page::failure(title, why).status(StatusCode::NOT_FOUND)
}

fn state_page(urls: &Urls, saga: &SagaRef, state: &[u8]) -> Page {
    let address = urls.with("/saga", &[("name", &saga.name), ("key", &saga.key)]);
    let main = html! {
        section.verdict {
            p.count { "Saga " (saga.name) " " a href=(address) { (short_id(&saga.key)) } }
            h1 { "State" }
            pre.error { (String::from_utf8_lossy(state)) }
        }
    };
    Page::new(Section::Sagas, "State", main)
}

fn page(user: &Authenticated, saga: &SagaRef, details: &SagaDetails) -> Page {
    let summary = &details.summary;
    let urls = &user.urls;
    let main = html! {
        section.verdict {
            p.count { "Saga " (summary.name) " " (short_id(&summary.key)) }
            h1 { @if summary.ended_at.is_some() { "The saga has ended" } @else { "The saga is open" } }
            p {
                "It has started " (ago(summary.started_at))
                @if let Some(at) = summary.ended_at { ", and has ended " (ago(at)) }
                ". "
                @if details.unanswered_requests > 0 { "It has yet to answer " (counted(details.unanswered_requests, "request")) ". " }
                @if details.is_erased { "An operator has erased its state. " }
                a href=(urls.with("/message", &[("id", &summary.key)])) { "Search for its key" }
                " to see messages that wait or are dead."
            }
            @if !details.is_erased {
                div.acts {
                    (state_button(user, saga))
                    (button(user, &Action::EraseSaga(saga.clone()), "Erase"))
                }
            }
        }
        @if !summary.deadlines.is_empty() { (deadlines(urls, details)) }
        @if !details.waits_for.is_empty() { (open_steps(urls, details)) }
        (messages(urls, details))
    };
    Page::new(Section::Sagas, format!("Saga {}", summary.name), main)
}

fn state_button(user: &Authenticated, saga: &SagaRef) -> Html {
    html! {
        @if user.has(Role::Inspector) {
            form method="post" action=(user.urls.to("/saga-state")) {
                (csrf_field(user))
                input type="hidden" name="name" value=(saga.name);
                input type="hidden" name="key" value=(saga.key);
                button { "Open the state" }
            }
        }
    }
}

fn deadlines(urls: &Urls, details: &SagaDetails) -> Html {
    html! {
        section {
            table {
                caption { "Deadlines" }
                thead { tr { th scope="col" { "Event" } th scope="col" { "State" } th scope="col" { "Due" } } }
                tbody {
                    @for deadline in &details.summary.deadlines {
                        tr {
                            (links::message_cell(urls, &deadline.message_id.into(), Some(&deadline.event_type)))
                            td { @if let Some(state) = deadline.state { (state) } }
                            td {
                                @if deadline.due_at.elapsed().is_ok() {
                                    (ago(deadline.due_at))
                                } @else if deadline.state == Some(MessageState::Scheduled) {
                                    (due(deadline.due_at))
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn open_steps(urls: &Urls, details: &SagaDetails) -> Html {
    html! {
        section {
            table {
                caption { "Steps without an outcome" }
                thead { tr { th scope="col" { "Oldest request" } th.number scope="col" { "Open" } th scope="col" { "First sent" } } }
                tbody {
                    @for steps in &details.waits_for {
                        tr {
                            @match steps.oldest {
                                Some(id) => (links::message_cell(urls, &id.into(), Some(&steps.event_type))),
                                None => td.text { (steps.event_type) },
                            }
                            td.number { (steps.count) }
                            td { (ago(steps.since)) }
                        }
                    }
                }
            }
        }
    }
}

fn messages(urls: &Urls, details: &SagaDetails) -> Html {
    html! {
        section {
            table {
                caption {
                    "Messages"
                    @if details.omitted_messages > 0 {
                        small { "without " (counted(details.omitted_messages, "message")) " after the first one" }
                    }
                }
                thead {
                    tr {
                        th scope="col" { "Message" }
                        th scope="col" { "When" }
                        th.more scope="col" { "Consumer" }
                        th scope="col" { "Effect" }
                    }
                }
                tbody {
                    @for message in &details.messages {
                        tr {
                            (links::message_cell(urls, &message.message_id.into(), Some(&message.event_type)))
                            td { (ago(message.at)) }
                            td.more { (links::consumer(urls, Some(&message.consumer))) }
                            td {
                                (message.effect.describe())
                                @if !message.sent.is_empty() { br; small.soft { "sent " (message.describe_sent()) } }
                            }
                        }
                    }
                }
            }
        }
    }
}
