//! Lists dead letters one by one, so that the operator can replay or discard single ones.

use axum::{extract::Query, response::Response};
use maud::html;

use crate::{
    admin::{Action, DeadLetterSummary, MessageRef},
    dashboard::{
        components::{
            buttons::{LabelledAction, SelectableRow, TICKED, for_all, for_all_dead, selectable},
            links,
        },
        filter::Filter,
        frame::{Frame, Page, Section},
        paging::PAGE_SIZE,
        state::App,
        text::ago,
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
            (links::identity_cells(urls, &id, letter.event_type.as_deref(), letter.consumer.as_deref(), letter.key.as_deref()))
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

    let events = letters
        .iter()
        .filter_map(|letter| letter.event_type.as_deref());
    let main = html! {
        section.verdict {
            h1 { (title) }
            p { "The oldest first, " (PAGE_SIZE) " per page. " @if !filter.is_empty() { a href=(urls.to(PATH)) { "Show all" } } }
            (filter.form(&frame.overview, events, None))
            (links::dead_letter_tabs(urls, filter, PATH))
        }
        section #list {
            @if letters.is_empty() {
                p { "No dead letter matches." }
            } @else {
                (for_all(&frame.user, &for_all_dead(&filter.for_all_pages())))
                (selectable(&frame.user, &actions, &head, rows))
            }
        }
        @if let Some(last) = letters.get(PAGE_SIZE as usize - 1) {
            p { a href=(filter.link(urls, PATH, &[("after", &last.id.to_string())])) { "Next page" } }
        }
    };
    Page::new(Section::DeadLetters, title, main)
}
