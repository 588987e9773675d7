//! Renders entries of the audit log.

use maud::{Html, html};

use super::buttons::open_payload;
use crate::{
    admin::{AuditEntry, AuditState},
    dashboard::{
        auth::Authenticated,
        text::{ago, capitalized},
    },
};

/// Renders the result of a change that the operator has just made.
pub(in crate::dashboard) fn outcome(entry: &AuditEntry) -> Html {
    html! {
        i.mark.hand {} " "
        b {
            @match entry.state {
                AuditState::Started => { "Started: " (entry.action) " " (entry.subject) }
                AuditState::Failed => { "Failed: " (entry.result) }
                _ => (capitalized(&entry.result)),
            }
        }
        span.soft { " · " (entry.operator) ", " (ago(entry.at)) }
    }
}

pub(in crate::dashboard) fn table(
    user: &Authenticated,
    caption: &str,
    entries: &[AuditEntry],
) -> Html {
    html! {
        section #audit {
            table {
                caption { (caption) @if entries.is_empty() { small { "none" } } }
                @if !entries.is_empty() {
                    thead {
                        tr { @for name in ["When", "Who", "What", "Result"] { th scope="col" { (name) } } }
                    }
                }
                tbody { @for entry in entries { (row(user, entry)) } }
            }
        }
    }
}

fn row(user: &Authenticated, entry: &AuditEntry) -> Html {
    html! {
        tr id={ "entry-" (entry.id) } {
            td { (ago(entry.at)) }
            td.text { (entry.operator) }
            td.text {
                (entry.action) " " (entry.subject)
                @if !entry.reason.is_empty() { br; span.soft { "“" (entry.reason) "”" } }
            }
            td.text {
                @match entry.state {
                    AuditState::Started => { i.mark.late {} " running, or interrupted" }
                    AuditState::Failed => { i.mark.dead {} " failed: " (entry.result) }
                    _ => (entry.result),
                }
                @if entry.action == "edit" && entry.state == AuditState::Done {
                    (open_payload(user, "entry", &entry.id.to_string(), "Open the original"))
                }
            }
        }
    }
}
