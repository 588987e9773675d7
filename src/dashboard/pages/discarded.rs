//! Lists the discarded messages that can still be restored.

use axum::{extract::Query, response::Response};
use maud::html;

use crate::{
    admin::{Action, DiscardedMessage, MessageRef, RESTORABLE_FOR},
    dashboard::{
        components::{
            buttons::{LabelledAction, SelectableRow, TICKED, button, selectable},
            links,
        },
        filter::{Filter, PAGE_SIZE},
        frame::{Frame, Page, Section},
        state::App,
        text::{ago, due, rough},
    },
};

pub(in crate::dashboard) async fn get(
    app: App,
    frame: Frame,
    Query(filter): Query<Filter>,
) -> Response {
    let load = async {
        let messages = app.admin.discarded(&filter.to_admin()).await?;
        Ok(page(&frame, &filter, &messages))
    };
    frame.show(load).await
}

fn page(frame: &Frame, filter: &Filter, messages: &[DiscardedMessage]) -> Page {
    let user = &frame.user;
    let urls = frame.urls();
    let head = html! {
        th scope="col" { "Message" }
        th.more scope="col" { "Where" }
        th.more scope="col" { "Error" }
        th scope="col" { "Discarded" }
        th.more scope="col" { "Is erased" }
    };
    let rows = messages.iter().map(|message| {
        let letter = &message.dead_letter;
        let id = MessageRef::from(letter.id);
        let cells = html! {
            (links::message_cell(urls, &id, letter.event_type.as_deref()))
            td.more { (links::consumer(urls, letter.consumer.as_deref())) }
            td.text.more { (letter.error) }
            td.text {
                (ago(message.discarded_at)) " by " (message.operator)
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
    let events = messages
        .iter()
        .filter_map(|message| message.dead_letter.event_type.as_deref());
    let main = html! {
        section.verdict {
            h1 { "Discarded messages" }
            p { "They can be restored as dead letters for " (rough(RESTORABLE_FOR)) ". Erasing deletes them at once." }
            (filter.form(&frame.overview, events, None))
            (links::dead_letter_tabs(urls, "/discarded"))
        }
        section #list {
            @if messages.is_empty() {
                p { "No discarded message matches." }
            } @else {
                (selectable(user, &actions, &head, rows))
            }
        }
        @if messages.len() >= PAGE_SIZE as usize {
            div.acts.bulk {
                span.soft { "Only " (PAGE_SIZE) " are shown. All that match:" }
                (button(user, &Action::Restore(filter.to_admin().into()), "Restore all"))
                (button(user, &Action::Erase(filter.to_admin().into()), "Erase all"))
            }
        }
    };
    Page::new(Section::DeadLetters, "Discarded messages", main)
}
