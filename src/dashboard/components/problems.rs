//! Renders the problems of the health report, each with its advice and the button that follows the advice.

use maud::{Html, html};

use super::{buttons::button, links, mark::Mark};
use crate::{
    admin::{Action, Advice, Component, Step, View},
    dashboard::{
        auth::Authenticated,
        text::{ago, capitalized, prose},
        urls::Urls,
    },
    health::{Problem, ProblemKind, Severity},
};

/// The length in bytes above which a headline gets a smaller font.
const LONG_HEADLINE: usize = 56;

pub(in crate::dashboard) const fn mark(problem: &Problem) -> Mark {
    match (problem.kind(), problem.severity()) {
        (ProblemKind::Paused, _) => Mark::Paused,
        (ProblemKind::Unknown, _) => Mark::Neutral,
        (_, Severity::Critical) => Mark::Dead,
        (_, Severity::Error) => Mark::Stuck,
        _ => Mark::Late,
    }
}

/// Returns the problem's summary as a sentence, which begins with a capital letter. If the summary begins with
/// "consumer", that word is dropped, and the sentence begins with the consumer's name.
fn sentence(problem: &Problem) -> String {
    let summary = problem.summary();
    summary
        .strip_prefix("consumer ")
        .map_or_else(|| capitalized(summary), str::to_owned)
}

/// Returns the problem's summary as plain text, without backticks.
pub(in crate::dashboard) fn title(problem: &Problem) -> String {
    sentence(problem).replace('`', "")
}

/// Renders the problem's mark and summary. The name of the problem's consumer becomes a link.
fn headline(urls: &Urls, problem: &Problem) -> Html {
    let component = problem.component();
    let is_consumer_name =
        |part: &str| matches!(&component, Some(Component::Consumer(name)) if name == part);
    html! {
        i class=(mark(problem)) {} " "
        @for part in sentence(problem).split('`') {
            @if is_consumer_name(part) { (links::consumer(urls, Some(part))) } @else { (part) }
        }
    }
}

fn error(problem: &Problem) -> Html {
    html! { @if let Some(error) = problem.error().filter(|error| !error.is_empty()) { pre.error { (error) } } }
}

fn heading(problem: &Problem) -> &'static str {
    if problem.is_notice() {
        "Notice"
    } else {
        "Do first"
    }
}

fn since(problem: &Problem) -> Html {
    html! { @if let Some(at) = problem.since() { "It began " (ago(at)) ". " } }
}

/// Renders the button or the link with which the operator follows a problem's advice.
pub(in crate::dashboard) fn step(user: &Authenticated, problem: &Problem) -> Html {
    match Advice::of(problem).step {
        Step::Apply(action) => button(user, &action, &label(&action)),
        Step::Show(view) => {
            let label = match &view {
                View::Processes => "See the processes".to_owned(),
                View::Consumer(name) => format!("See {name}"),
                View::DeadLetters(_) => "See the causes".to_owned(),
                View::Messages(state, _) => format!("See the {state} messages"),
                View::Message(_) => "See the message".to_owned(),
                #[cfg(feature = "sagas")]
                View::SagaDetails(_) => "See the saga".to_owned(),
                _ => "Check again".to_owned(),
            };
            html! { p { a.button href=(links::to_view(&user.urls, &view)) { (label) } } }
        }
        // The dashboard has no button for a migration, because the service's database user often may not change tables.
        Step::Migrate => html! { p { "Run " code { "outbox migrate" } "." } },
        _ => html! {},
    }
}

/// Returns the text of the button for an action.
pub(in crate::dashboard) fn label(action: &Action) -> String {
    match action {
        Action::Pause(Component::Consumer(name)) => format!("Pause {name}"),
        Action::Resume(Component::Consumer(name)) => format!("Resume {name}"),
        Action::Pause(_) => "Pause the relay".to_owned(),
        Action::Resume(_) => "Resume the relay".to_owned(),
        Action::RemoveConsumer(name) => format!("Remove {name}"),
        Action::RemoveSubject(_) => "Remove the subject".to_owned(),
        Action::AcknowledgeLoss(_) => "Acknowledge the loss".to_owned(),
        Action::AcceptUnread(_) => "Accept as unread".to_owned(),
        other => capitalized(other.name()),
    }
}

/// Renders the worst problem as the headline with its advice, and the other problems below it. `facts` are further
/// sentences about the worst problem.
pub(in crate::dashboard) fn list(
    user: &Authenticated,
    worst: &Problem,
    others: &[&Problem],
    facts: &Html,
) -> Html {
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
                    // One error often causes several problems, so the error of the worst problem is not repeated.
                    @if problem.error() != worst.error() { (error(problem)) }
                    p { (since(problem)) b { (heading(problem)) ": " } (prose(&Advice::of(problem).text)) }
                    (step(user, problem))
                }
            }
        }
    }
}
