//! Shows the audit log, which records the actions of operators.

use axum::{extract::Query, response::Response};
use maud::html;
use serde::Deserialize;

use crate::dashboard::{
    components::audit,
    frame::{Frame, Page, Section},
    paging::PAGE_SIZE,
    state::App,
};

#[derive(Deserialize)]
pub(in crate::dashboard) struct AuditLogQuery {
    /// The id of the last entry on the previous page.
    before: Option<i64>,
}

pub(in crate::dashboard) async fn get(
    app: App,
    frame: Frame,
    Query(query): Query<AuditLogQuery>,
) -> Response {
    let load = async {
        let entries = app.admin.audit_log(query.before, PAGE_SIZE).await?;
        let main = html! {
            section.verdict {
                h1 { "Audit log" }
                p { "Each change and each opened payload, the latest first. Entries are kept for a year." }
            }
            (audit::table(&frame.user, "Entries", &entries))
            @if let Some(last) = entries.get(PAGE_SIZE as usize - 1) {
                p { a href=(frame.urls().with("/audit-log", &[("before", &last.id.to_string())])) { "Older entries" } }
            }
        };
        Ok(Page::new(Section::AuditLog, "Audit log", main))
    };
    frame.show(load).await
}
