//! Shows the progress of one replay, and the result for each of its dead letters.

use axum::{extract::Query, http::StatusCode, response::Response};
use maud::html;
use serde::Deserialize;

use crate::{
    admin::{Replay, ReplayOutcome, ReplayedMessage},
    dashboard::{
        components::{links, replays},
        frame::{Frame, Page, Section},
        paging::PAGE_SIZE,
        state::App,
    },
};

#[derive(Deserialize)]
pub(in crate::dashboard) struct ReplayQuery {
    id: i64,
    /// The position in the replay of the last dead letter on the previous page.
    #[serde(default)]
    after: u64,
}

pub(in crate::dashboard) async fn get(
    app: App,
    frame: Frame,
    Query(query): Query<ReplayQuery>,
) -> Response {
    let load = async {
        let replay = app
            .admin
            .replays()
            .await?
            .into_iter()
            .find(|replay| replay.id == query.id);
        let messages = app.admin.replayed(query.id, query.after, PAGE_SIZE).await?;
        if replay.is_none() && messages.is_empty() && query.after == 0 {
            let error = format!("the audit log has no replay {}", query.id);
            return Ok(
                Page::failure("There is no such replay", &error).status(StatusCode::NOT_FOUND)
            );
        }
        Ok(page(&frame, query.id, replay.as_ref(), &messages))
    };
    frame.show(load).await
}

fn page(frame: &Frame, id: i64, replay: Option<&Replay>, messages: &[ReplayedMessage]) -> Page {
    let urls = frame.urls();
    let title = format!("Replay {id}");
    let main = html! {
        section.verdict { h1 { (title) } p { "The result of each replayed dead letter, " (PAGE_SIZE) " per page." } }
        @if let Some(replay) = replay { (replays::progress(&frame.user, replay)) }
        section #list {
            table {
                thead { tr { th scope="col" { "Message" } th scope="col" { "Where" } th scope="col" { "Result" } } }
                tbody {
                    @for message in messages {
                        tr {
                            td {
                                @match message.message_id {
                                    Some(id) => (links::by_uuid(urls, id)),
                                    None => (message.id),
                                }
                            }
                            td { (links::consumer(urls, message.consumer.as_deref())) }
                            td.text {
                                @match &message.outcome {
                                    ReplayOutcome::Done => { i.mark {} " done" }
                                    ReplayOutcome::Cancelled => { i.mark.none {} " cancelled" }
                                    ReplayOutcome::Failed(error) => { i.mark.dead {} " failed again: " (error) }
                                    _ => { i.mark.none {} " not known yet" }
                                }
                            }
                        }
                    }
                }
            }
        }
        @if let Some(last) = messages.get(PAGE_SIZE as usize - 1) {
            @let next_page = urls.with("/replay", &[("id", &id.to_string()), ("after", &last.position.to_string())]);
            p { a href=(next_page) { "Next page" } }
        }
    };
    Page::new(Section::DeadLetters, title, main)
}
