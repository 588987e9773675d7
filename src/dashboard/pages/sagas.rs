//! Lists the open sagas, the oldest first.

use axum::{extract::Query, response::Response};
use maud::{Html, html};
use serde::Deserialize;

use crate::{
    admin::{MessageState, OpenSagas, SagaSummary},
    dashboard::{
        components::links,
        frame::{Frame, Page, Section},
        paging::Paging,
        state::App,
        text::{ago, capped, due, rough},
        urls::Urls,
    },
};

#[derive(Deserialize)]
pub(in crate::dashboard) struct SagasQuery {
    /// Only the sagas of this name are listed.
    name: Option<String>,
}

pub(in crate::dashboard) async fn get(
    app: App,
    frame: Frame,
    Query(query): Query<SagasQuery>,
    Query(paging): Query<Paging>,
) -> Response {
    let load = async {
        let name = query.name.as_deref();
        let counts = app.admin.saga_counts().await?;
        let sagas = app.admin.open_sagas(name, paging.limit()).await?;
        let urls = frame.urls();
        let main = html! {
            section.verdict {
                h1 { "Open sagas" }
                p { "A saga is open until a handler completes it. Search for its name and key to see an ended one." }
                (search_form(urls, name))
            }
            @if !counts.is_empty() { (count_table(urls, &counts)) }
            section #list {
                @if sagas.is_empty() { p { "No such saga is open." } } @else { (saga_table(urls, paging.of(&sagas))) }
            }
            (paging.links(sagas.len(), |page| urls.with("/sagas", &[("name", name.unwrap_or_default()), ("page", page)])))
        };
        Ok(Page::new(Section::Sagas, "Open sagas", main))
    };
    frame.show(load).await
}

fn search_form(urls: &Urls, name: Option<&str>) -> Html {
    html! {
        form.filter action=(urls.to("/saga")) {
            label { "Name" input name="name" value=[name] required; }
            label { "Key" input name="key" required; }
            button { "Show" }
        }
    }
}

fn count_table(urls: &Urls, counts: &[OpenSagas]) -> Html {
    html! {
        section {
            table {
                caption { "By name" }
                thead { tr { th scope="col" { "Saga" } th.number scope="col" { "Open" } th.number scope="col" { "Oldest" } } }
                tbody {
                    @for open in counts {
                        tr {
                            td { a href=(urls.with("/sagas", &[("name", &open.name)])) { (open.name) } }
                            td.number { (capped(Some(open.count))) }
                            td.number { (rough(open.oldest)) }
                        }
                    }
                }
            }
        }
    }
}

fn saga_table(urls: &Urls, sagas: &[SagaSummary]) -> Html {
    html! {
        table.list {
            caption { "The oldest first" }
            thead {
                tr {
                    th scope="col" { "Key" }
                    th scope="col" { "Started" }
                    th.more scope="col" { "Last message" }
                    th.more scope="col" { "Next deadline" }
                }
            }
            tbody {
                @for saga in sagas {
                    tr {
                        td {
                            a href=(urls.with("/saga", &[("name", &saga.name), ("key", &saga.key)])) { (links::key(&saga.key)) }
                            br; small.soft { (saga.name) }
                        }
                        td { (ago(saga.started_at)) }
                        td.more {
                            @if let Some(last) = &saga.last_message { (ago(last.at)) br; small.soft { (last.event_type) } }
                        }
                        td.more {
                            @match saga.next_deadline() {
                                Some(at) if at.elapsed().is_ok() => (ago(at)),
                                Some(at) => (due(at)),
                                None if saga.deadlines.is_empty() => span.soft { "none" },
                                None => (MessageState::Cancelled),
                            }
                        }
                    }
                }
            }
        }
    }
}
