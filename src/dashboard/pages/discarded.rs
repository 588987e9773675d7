//! Lists the discarded messages that can still be restored.

use axum::{extract::Query, response::Response};
use maud::html;

use crate::{
    admin::{Action, DiscardedMessage, MessageRef, MessageState, RESTORABLE_FOR},
    dashboard::{
        components::{
            buttons::{LabelledAction, SelectableRow, TICKED, for_all, selectable},
            links,
        },
        filter::Filter,
        frame::{Frame, Page, Section},
        paging::Paging,
        state::App,
        text::{ago, due, rfc3339, rough},
    },
};

pub(in crate::dashboard) async fn get(
    app: App,
    frame: Frame,
    Query(filter): Query<Filter>,
    Query(paging): Query<Paging>,
) -> Response {
    let load = async {
        let mut wanted = filter.for_all_pages();
        wanted.limit = paging.limit();
        let messages = app.admin.discarded(&wanted).await?;
        Ok(page(&frame, &filter, paging, &messages))
    };
    frame.show(load).await
}

fn page(frame: &Frame, filter: &Filter, paging: Paging, messages: &[DiscardedMessage]) -> Page {
    let user = &frame.user;
    let urls = frame.urls();
    let head = html! {
        th scope="col" { "Message" }
        th.more scope="col" { "Where" }
        th.more scope="col" { "Key" }
        th.more scope="col" { "Details" }
        th scope="col" { "State" }
        th.more scope="col" { "Is erased" }
    };
    let rows = paging.of(messages).iter().map(|message| {
        let letter = &message.dead_letter;
        let id = MessageRef::from(letter.id);
        let cells = html! {
            (links::identity_cells(urls, &id, letter.event_type.as_deref(), letter.consumer.as_deref(), letter.key.as_deref()))
            td.text.more {
                @if message.state == MessageState::Discarded { (letter.error) }
                @if let Some(at) = message.due_at { "It was due at " (rfc3339(at)) "." }
                @if let Some(name) = &message.name { br; small.soft { code { (name) } } }
            }
            td.text {
                (message.state) " " (ago(message.discarded_at)) " by " (message.operator)
                @if !message.reason.is_empty() { br; span.soft { "“" (message.reason) "”" } }
            }
            td.more { (due(message.expires_at)) }
        };
        SelectableRow { id, cells }
    });
    let actions = [
        LabelledAction::new(Action::Restore(TICKED), "Restore"),
        LabelledAction::new(Action::Erase(TICKED), "Erase"),
    ];
    let for_all_matches = [
        LabelledAction::new(
            Action::Restore(filter.for_all_pages().into()),
            "Restore all",
        ),
        LabelledAction::new(Action::Erase(filter.for_all_pages().into()), "Erase all"),
    ];
    let events = messages
        .iter()
        .filter_map(|message| message.dead_letter.event_type.as_deref());
    let main = html! {
        section.verdict {
            h1 { "Discarded and cancelled messages" }
            p { "They can be restored for " (rough(RESTORABLE_FOR)) ". Erasing deletes them at once." }
            (filter.form(&frame.overview, events, None))
            (links::dead_letter_tabs(urls, filter, "/discarded"))
        }
        section #list {
            @if messages.is_empty() {
                p { "No discarded message matches." }
            } @else {
                (for_all(user, &for_all_matches))
                (selectable(user, &actions, &head, rows))
            }
        }
        (paging.links(messages.len(), |page| filter.link(urls, "/discarded", &[("page", page)])))
    };
    Page::new(Section::DeadLetters, "Discarded messages", main)
}
