//! Renders the results of searches: the causes and effects of a message, and the locations that a search has left out.

use maud::{Markup, html};

use super::links;
use crate::{
    admin::{Effect, Lineage, LocatedMessage},
    dashboard::{
        text::{ago, capitalized, prose},
        urls::Urls,
    },
};

/// Renders one paragraph per location that a search has not covered.
pub(in crate::dashboard) fn gaps(gaps: &[String]) -> Markup {
    html! { @for gap in gaps { p.soft { (prose(&capitalized(gap))) "." } } }
}

/// Says how far a search has looked.
pub(in crate::dashboard) fn extent(search_gaps: &[String]) -> Markup {
    html! {
        @if search_gaps.is_empty() {
            p.soft { "All messages that the outbox, the broker and the dead letters still keep were searched." }
        }
        (gaps(search_gaps))
    }
}

pub(in crate::dashboard) fn table(
    urls: &Urls,
    caption: Option<&str>,
    messages: &[LocatedMessage],
) -> Markup {
    html! {
        table {
            @if let Some(caption) = caption { caption { (caption) } }
            thead { tr { (headings()) } }
            tbody { @for message in messages { tr { (cells(urls, message)) } } }
        }
    }
}

pub(in crate::dashboard) fn lineage(urls: &Urls, lineage: &Lineage) -> Markup {
    html! {
        section #lineage {
            @if !lineage.causes.is_empty() { (table(urls, Some("Its causes, the earliest first"), &lineage.causes)) }
            @if let Some(id) = lineage.earlier_cause {
                p { "An earlier cause is not listed: " (links::by_uuid(urls, id)) "." }
            }
            @if lineage.effects.is_empty() {
                p { "No event that it has caused was found." }
            } @else {
                (effects(urls, &lineage.effects))
            }
            (extent(&lineage.gaps))
        }
    }
}

fn effects(urls: &Urls, effects: &[Effect]) -> Markup {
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

fn headings() -> Markup {
    html! { th scope="col" { "When" } th scope="col" { "Message" } th scope="col" { "Where" } }
}

fn cells(urls: &Urls, message: &LocatedMessage) -> Markup {
    html! {
        td { (ago(message.at)) }
        (links::message_cell(urls, &message.id.into(), Some(&message.event_type)))
        td.text { (prose(&message.location)) }
    }
}
