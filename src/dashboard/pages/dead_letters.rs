//! Lists dead letters one by one, so that the operator can replay or discard single ones.

use axum::{extract::Query, response::Response};
use maud::html;

use crate::{
    admin::{Action, DeadLetterSummary, MessageRef},
    dashboard::{
        components::{
            buttons::{LabelledAction, SelectableRow, TICKED, selectable},
            links,
        },
        filter::{Filter, HiddenField, PAGE_SIZE},
        frame::{Frame, Page, Section},
        state::App,
        text::{ago, short_id},
    },
};

const PATH: &str = "/dead-letter-list";

pub(in crate::dashboard) async fn get(
    app: App,
    frame: Frame,
    Query(filter): Query<Filter>,
) -> Response {
    let load = async {
        let letters = app.admin.dead_letters(&filter.to_admin()).await?;
        Ok(page(&frame, &filter, &letters))
    };
    frame.show(load).await
}

fn page(frame: &Frame, filter: &Filter, letters: &[DeadLetterSummary]) -> Page {
    let urls = frame.urls();
    let title = match &*filter.cause {
        "" => "Dead letters".to_owned(),
        cause => format!("Dead letters with cause {cause}"),
    };
    let head = html! {
        th scope="col" { "Dead letter" }
        th.more scope="col" { "Where" }
        th.more scope="col" { "Key" }
        th scope="col" { "Error" }
        th.number.more scope="col" { "Attempts" }
        th.more scope="col" { "Since" }
    };
    let rows = letters.iter().map(|letter| {
        let id = MessageRef::from(letter.id);
        let cells = html! {
            (links::message_cell(urls, &id, letter.event_type.as_deref()))
            td.more { (links::consumer(urls, letter.consumer.as_deref())) }
            td.more { @if let Some(key) = &letter.key { (short_id(key)) } }
            td.text { (letter.error) }
            td.number.more { (letter.attempts) }
            td.more { (ago(letter.dead_at)) }
        };
        SelectableRow { id, cells }
    });
    let actions = [
        LabelledAction::new(Action::Replay(TICKED), "Replay"),
        LabelledAction::new(Action::Discard(TICKED), "Discard"),
    ];
    let cause_field = HiddenField {
        name: "cause",
        value: &filter.cause,
    };
    let events = letters
        .iter()
        .filter_map(|letter| letter.event_type.as_deref());
    let main = html! {
        section.verdict {
            h1 { (title) }
            p { "The oldest first, " (PAGE_SIZE) " per page." }
            (filter.form(&frame.overview, events, Some(cause_field)))
            (links::dead_letter_tabs(urls, PATH))
        }
        section #list {
            @if letters.is_empty() {
                p { "No dead letter matches." }
            } @else {
                (selectable(&frame.user, &actions, &head, rows))
            }
        }
        @if let Some(last) = letters.get(PAGE_SIZE as usize - 1) {
            p { a href=(filter.link(urls, PATH, &[("after", &last.id.to_string())])) { "Next page" } }
        }
    };
    Page::new(Section::DeadLetters, title, main)
}
