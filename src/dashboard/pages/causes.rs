//! Shows the dead letters grouped by their cause, with buttons that replay or discard a whole group.

use axum::{extract::Query, response::Response};
use maud::{Html, html};
use serde::Deserialize;

use crate::{
    admin::{
        Action, Admin, AdminError, Backlog, Component, DeadLetterCause, Replay, ReplayOptions,
    },
    dashboard::{
        components::{
            buttons::{button, for_all, for_all_dead},
            links, problems, replays, totals,
        },
        filter::Filter,
        frame::{Frame, Page, Section},
        paging::Paging,
        state::App,
        text::{ago, capped, counted, number},
    },
    health::{Problem, ProblemKind},
};

#[derive(Deserialize)]
pub(in crate::dashboard) struct CausesQuery {
    /// The link "Count all" sets this parameter. The page then reads all dead letters, however long that takes.
    #[serde(default)]
    all: bool,
}

/// The part of the dead letters that the page has read.
#[derive(Clone, Copy, PartialEq)]
enum CountedLetters {
    All,
    /// There are too many dead letters to read them with each reload, so the page has read only recent ones.
    Recent,
}

pub(in crate::dashboard) async fn get(
    app: App,
    frame: Frame,
    Query(filter): Query<Filter>,
    Query(query): Query<CausesQuery>,
    Query(paging): Query<Paging>,
) -> Response {
    frame
        .show(load(&app.admin, &frame, &filter, &query, paging))
        .await
}

async fn load(
    admin: &Admin,
    frame: &Frame,
    filter: &Filter,
    query: &CausesQuery,
    paging: Paging,
) -> Result<Page, AdminError> {
    let is_too_many =
        totals::dead_letters(&frame.overview).is_some_and(|count| count >= Backlog::COUNT_LIMIT);
    let counted_letters = if is_too_many && !query.all {
        CountedLetters::Recent
    } else {
        CountedLetters::All
    };
    let causes = match counted_letters {
        CountedLetters::All => admin.causes(&filter.to_admin()).await?,
        CountedLetters::Recent => {
            admin
                .latest_causes(&filter.to_admin(), Backlog::COUNT_LIMIT)
                .await?
        }
    };
    let replays = admin.replays().await?;
    let page = page(
        frame,
        filter,
        &causes,
        &replays,
        counted_letters,
        paging,
        query,
    );
    // Reading all dead letters can take long, so that page is not reloaded periodically.
    Ok(if query.all { page.snapshot() } else { page })
}

fn page(
    frame: &Frame,
    filter: &Filter,
    causes: &[DeadLetterCause],
    replays: &[Replay],
    counted_letters: CountedLetters,
    paging: Paging,
    query: &CausesQuery,
) -> Page {
    let urls = frame.urls();
    let count = causes.iter().map(|cause| cause.count).sum();
    let title = match causes.len() as u64 {
        _ if counted_letters == CountedLetters::Recent => format!(
            "{} dead letters",
            capped(totals::dead_letters(&frame.overview))
        ),
        0 if filter.is_empty() => "No dead letters".to_owned(),
        0 => "No dead letter matches".to_owned(),
        causes => format!(
            "{}, {}",
            counted(count, "dead letter"),
            counted(causes, "cause")
        ),
    };
    let events = causes
        .iter()
        .filter_map(|cause| cause.event_type.as_deref());
    let main = html! {
        section.verdict {
            h1 { (title) }
            p {
                "Each is a message that could not be published or handled. It stays here until you replay or discard it. "
                @if !filter.is_empty() { "This list is filtered. " a href=(urls.to("/dead-letters")) { "Show all" } }
            }
            @if counted_letters == CountedLetters::Recent {
                p {
                    b { "This page counts only " (number(count)) " recent ones. " }
                    "The buttons of a cause include its older dead letters, and their question has the exact number. "
                    a href=(filter.link(urls, "/dead-letters", &[("all", "true")])) { "Count all" }
                }
            }
            (filter.form(&frame.overview, events, None))
            (links::dead_letter_tabs(urls, filter, "/dead-letters"))
        }
        (replays::recent(&frame.user, replays))
        @if !causes.is_empty() || counted_letters == CountedLetters::Recent {
            (for_all(&frame.user, &for_all_dead(&filter.for_all_pages())))
        }
        ol #causes.causes { @for cause in paging.of(causes) { (item(frame, filter, cause)) } }
        (paging.links(causes.len(), |page| filter.link(urls, "/dead-letters", &[("all", &query.all.to_string()), ("page", page)])))
    };
    Page::new(Section::DeadLetters, title, main)
}

fn item(frame: &Frame, filter: &Filter, cause: &DeadLetterCause) -> Html {
    let user = &frame.user;
    let urls = frame.urls();
    let mut selection = filter.for_all_pages();
    selection.cause = Some(cause.id.clone());

    let obstacle = obstacle(frame, cause);
    html! {
        li id={ "cause-" (cause.id) } {
            p.size {
                b { (number(cause.count)) } " "
                @if cause.last_minute > 0 { span.need { (number(cause.last_minute)) " in the last minute" } }
            }
            div {
                h2 { code { (cause.error) } }
                p { (explanation(frame, cause)) }
                @if let Some(problem) = obstacle {
                    p { b { "Not yet: " } (problems::title(problem)) ", so a replay would not help now." }
                }
                @if !cause.variants.is_empty() {
                    details {
                        summary { "The most frequent variants" }
                        ul.variants {
                            @for (error, count) in &cause.variants { li { b { (number(*count)) } code { (error) } } }
                        }
                    }
                }
                div.acts {
                    @if let Some(problem) = obstacle { div.advised { (problems::step(user, problem)) } }
                    (button(user, &Action::StartReplay(selection.clone().into(), ReplayOptions::default()), "Replay"))
                    (button(user, &Action::Discard(selection.into()), "Discard"))
                    a.button href=(filter.link(urls, "/dead-letter-list", &[("cause", &cause.id)])) { "List" }
                }
            }
            dl {
                div { dt { "First" } dd { (ago(cause.first)) } }
                div { dt { "Last" } dd { (ago(cause.last)) } }
                div { dt { "Example" } dd { (links::message(urls, &cause.example.into())) } }
                div { dt { "Cause" } dd { code { (cause.id) } } }
            }
        }
    }
}

/// Renders a sentence that names the consumer or the relay, the event type, and the reason for the dead letters.
fn explanation(frame: &Frame, cause: &DeadLetterCause) -> Html {
    const UNKNOWN_REASON: &str = "could not handle";
    let verb = match &*cause.reason {
        "not-published" => "could not publish",
        "rejected" => "rejected",
        "out-of-attempts" => "used all attempts for",
        "undecodable" => "could not read",
        "unknown-type" => "has no handler for",
        "unreadable-state" => "cannot read the saga of",
        "newer-version" => "does not know the version of",
        "crashed" => "crashed on",
        "operator" => "was told by an operator to stop retrying",
        _ => UNKNOWN_REASON,
    };
    html! {
        @if cause.consumer.is_some() { (links::consumer(frame.urls(), cause.consumer.as_deref())) } @else { "The relay" }
        " " (verb) " each " @match &cause.event_type { Some(name) => code { (name) }, None => "message" }
        @if verb == UNKNOWN_REASON { ": " (cause.reason) }
    }
}

/// Returns the consumer's problem that would make replayed messages fail or wait.
fn obstacle<'a>(frame: &'a Frame, cause: &DeadLetterCause) -> Option<&'a Problem> {
    let component = Component::Consumer(cause.consumer.clone()?);
    frame.overview.problems.iter().find(|problem| {
        let is_obstacle = matches!(
            problem.kind(),
            ProblemKind::HandlersFailing | ProblemKind::OperationFailing | ProblemKind::Paused
        );
        is_obstacle && problem.component().as_ref() == Some(&component)
    })
}
