//! Renders the results of searches: the causes and effects of a message, and the locations that a search has left out.

use maud::{Html, html};

use super::{links, mark::Mark};
use crate::{
    admin::{Effect, Lineage, LocatedMessage, MessageState, SubjectCount},
    dashboard::{
        text::{ago, capitalized, number, prose},
        urls::Urls,
    },
};

/// The most rows of a table of counts. A subject can have a field with many values.
const MOST_COUNTS: usize = 30;
/// Up to this many effects need no counts.
const FEW_EFFECTS: usize = 3;

/// Renders one paragraph per location that a search has not covered.
pub(in crate::dashboard) fn gaps(gaps: &[String]) -> Html {
    html! { @for gap in gaps { p.soft { (prose(&capitalized(gap))) "." } } }
}

/// Says how far a search has looked.
pub(in crate::dashboard) fn extent(search_gaps: &[String]) -> Html {
    html! {
        @if search_gaps.is_empty() {
            p.soft { "All messages that the outbox, the broker and the dead letters still keep were searched." }
        }
        (gaps(search_gaps))
    }
}

/// Renders the numbers of messages per subject and state. `link` returns the address of a list of one row's messages.
pub(in crate::dashboard) fn counts(
    caption: &str,
    counts: &[SubjectCount],
    link: impl Fn(&SubjectCount) -> Option<String>,
) -> Html {
    let total = counts.iter().map(|count| count.count).sum();
    html! {
        table.counts {
            caption {
                (caption)
                small {
                    (number(total)) " in all"
                    @if counts.len() > MOST_COUNTS { ", and only the " (MOST_COUNTS) " most urgent rows are shown" }
                }
            }
            thead { tr { th scope="col" { "Subject" } th scope="col" { "State" } th.number scope="col" { "Messages" } } }
            tbody {
                @for count in counts.iter().take(MOST_COUNTS) {
                    tr {
                        td.text { code { (count.subject) } }
                        td.whole { i class=(mark(count.state)) {} " " (count.state) }
                        td.number {
                            @match link(count) {
                                Some(address) => a href=(address) { (number(count.count)) },
                                None => (number(count.count)),
                            }
                        }
                    }
                }
            }
        }
    }
}

pub(in crate::dashboard) const fn mark(state: MessageState) -> Mark {
    match state {
        MessageState::Dead => Mark::Dead,
        MessageState::Retrying | MessageState::Blocked => Mark::Late,
        MessageState::Discarded | MessageState::Cancelled | MessageState::Erased => Mark::Manual,
        MessageState::Running | MessageState::Handled | MessageState::Replaced => Mark::Healthy,
        _ => Mark::Neutral,
    }
}

pub(in crate::dashboard) fn table<'a>(
    urls: &Urls,
    caption: Option<&str>,
    messages: impl IntoIterator<Item = &'a LocatedMessage>,
) -> Html {
    html! {
        table {
            @if let Some(caption) = caption { caption { (caption) } }
            thead { tr { (headings()) } }
            tbody { @for message in messages { tr { (cells(urls, message)) } } }
        }
    }
}

pub(in crate::dashboard) fn lineage(urls: &Urls, lineage: &Lineage) -> Html {
    html! {
        section #lineage {
            @if !lineage.causes.is_empty() { (table(urls, Some("Its causes, the earliest first"), &lineage.causes)) }
            @if let Some(id) = lineage.earlier_cause {
                p { "An earlier cause is not listed: " (links::by_uuid(urls, id)) "." }
            }
            @if lineage.effects.is_empty() {
                p { "No event that it has caused was found." }
            } @else {
                @if lineage.effects.len() > FEW_EFFECTS { (counts("Its effects", &lineage.totals, |_| None)) }
                (effects(urls, &lineage.effects))
            }
            (extent(&lineage.gaps))
        }
    }
}

fn effects(urls: &Urls, effects: &[Effect]) -> Html {
    html! {
        table {
            caption { "The events that it has caused" }
            thead { tr { (headings()) th.more scope="col" { "Caused by" } } }
            tbody {
                @for effect in effects {
                    tr { (cells(urls, &effect.message)) td.more { (links::by_uuid(urls, effect.caused_by)) } }
                }
            }
        }
    }
}

fn headings() -> Html {
    html! { th scope="col" { "When" } th scope="col" { "Message" } th scope="col" { "State" } }
}

fn cells(urls: &Urls, message: &LocatedMessage) -> Html {
    html! {
        td { (ago(message.at)) }
        (links::message_cell(urls, &message.id.into(), Some(&message.event_type)))
        td.text { (message.location) @if let Some(tenant) = &message.tenant { br; small.soft { "tenant " (tenant) } } }
    }
}
