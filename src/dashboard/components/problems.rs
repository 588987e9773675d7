//! Problems, each with its advice and its button.

use maud::{Markup, html};

use super::{buttons::button, links};
use crate::{
    admin::{Action, Advice, Component, Step, View},
    dashboard::{
        auth::Authenticated,
        text::{ago, capitalized, prose},
        urls::Urls,
    },
    health::{Problem, ProblemKind, Severity},
};

/// A longer headline gets a smaller font.
const LONG_HEADLINE: usize = 56;

pub(in crate::dashboard) const fn mark(problem: &Problem) -> &'static str {
    match (problem.kind(), problem.severity()) {
        (ProblemKind::Paused, _) => "mark paused",
        (ProblemKind::Unknown, _) => "mark none",
        (_, Severity::Critical) => "mark dead",
        (_, Severity::Error) => "mark stuck",
        _ => "mark late",
    }
}

/// The summary, beginning with the consumer's name or a capital letter.
fn sentence(problem: &Problem) -> String {
    let summary = problem.summary();
    summary
        .strip_prefix("consumer ")
        .map_or_else(|| capitalized(summary), str::to_owned)
}

pub(in crate::dashboard) fn title(problem: &Problem) -> String {
    sentence(problem).replace('`', "")
}

fn headline(urls: &Urls, problem: &Problem) -> Markup {
    let component = problem.component();
    html! {
        i class=(mark(problem)) {} " "
        @for part in sentence(problem).split('`') {
            @if matches!(&component, Some(Component::Consumer(name)) if name == part) { (links::consumer(urls, Some(part))) }
            @else { (part) }
        }
    }
}

fn error(problem: &Problem) -> Markup {
    html! { @if let Some(error) = problem.error().filter(|error| !error.is_empty()) { pre.error { (error) } } }
}

fn heading(problem: &Problem) -> &'static str {
    if problem.is_notice() {
        "Notice"
    } else {
        "Do first"
    }
}

fn since(problem: &Problem) -> Markup {
    html! { @if let Some(at) = problem.since() { "It began " (ago(at)) ". " } }
}

/// The button or the link of a problem's advice.
pub(in crate::dashboard) fn step(user: &Authenticated, problem: &Problem) -> Markup {
    match Advice::of(problem).step {
        Step::Apply(action) => button(user, &action, &label(&action)),
        Step::Show(view) => {
            let label = match &view {
                View::Processes => "See the processes".to_owned(),
                View::Consumer(name) => format!("See {name}"),
                View::DeadLetters(_) => "See the causes".to_owned(),
                View::Messages(state, _) => format!("See the {state} messages"),
                View::Message(_) => "See the message".to_owned(),
                _ => "Check again".to_owned(),
            };
            html! { p { a.button href=(links::to_view(&user.urls, &view)) { (label) } } }
        }
        // The service's database user often may not change tables.
        Step::Migrate => html! { p { "Run " code { "outbox migrate" } "." } },
        _ => html! {},
    }
}

pub(in crate::dashboard) fn label(action: &Action) -> String {
    match action {
        Action::Pause(Component::Consumer(name)) => format!("Pause {name}"),
        Action::Resume(Component::Consumer(name)) => format!("Resume {name}"),
        Action::Pause(_) => "Pause the relay".to_owned(),
        Action::Resume(_) => "Resume the relay".to_owned(),
        Action::RemoveConsumer(name) => format!("Remove {name}"),
        Action::RemoveSubject(_) => "Remove the subject".to_owned(),
        Action::AcknowledgeLoss(_) => "Acknowledge the loss".to_owned(),
        other => capitalized(other.name()),
    }
}

/// The worst problem with the first thing to do, and the others below it. `facts` are sentences about the worst one.
pub(in crate::dashboard) fn list(
    user: &Authenticated,
    worst: &Problem,
    others: &[&Problem],
    facts: &Markup,
) -> Markup {
    html! {
        ol.wrong {
            li.lead {
                div {
                    h1.long[title(worst).len() > LONG_HEADLINE] { (headline(&user.urls, worst)) }
                    p { (since(worst)) (facts) }
                    (error(worst))
                }
                div.first {
                    h2 { (heading(worst)) }
                    p { (prose(&Advice::of(worst).text)) }
                    (step(user, worst))
                }
            }
            @for problem in others {
                li {
                    h2 { (headline(&user.urls, problem)) }
                    // One error often causes several problems.
                    @if problem.error() != worst.error() { (error(problem)) }
                    p { (since(problem)) b { (heading(problem)) ": " } (prose(&Advice::of(problem).text)) }
                    (step(user, problem))
                }
            }
        }
    }
}
