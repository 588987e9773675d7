//! The header and the footer around the pages of an authenticated operator.

use std::{sync::Arc, time::SystemTime};

use axum::{
    extract::{FromRequestParts, Query},
    http::{StatusCode, request::Parts},
    response::{IntoResponse, Response},
};
use maud::{Markup, html};
use serde::Deserialize;

use super::{
    auth::{Authenticated, Role, csrf_field},
    components::{audit, totals},
    document::document,
    state::AppState,
    text::{capitalized, capped, prose, time_of_day},
    urls::Urls,
};
use crate::{
    admin::{AdminError, AuditEntry, Overview},
    causes::with_causes,
    health::{Problem, ProblemKind},
};

/// The entries of the navigation.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Section {
    Overview,
    DeadLetters,
    Messages,
    Consumers,
    Processes,
    AuditLog,
    Other,
}

/// The content of a page.
pub(super) struct Page {
    section: Section,
    title: String,
    main: Markup,
    status: StatusCode,
    is_live: bool,
}

impl Page {
    pub(super) fn new(section: Section, title: impl Into<String>, main: Markup) -> Self {
        Self {
            section,
            title: title.into(),
            main,
            status: StatusCode::OK,
            is_live: true,
        }
    }

    pub(super) fn status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    /// Makes a page that is not updated, and says so.
    pub(super) fn snapshot(self) -> Self {
        Self {
            is_live: false,
            ..self
        }
    }

    pub(super) fn error(title: &str, error: &AdminError) -> Self {
        let status = match error {
            AdminError::UnknownName { .. } => StatusCode::NOT_FOUND,
            AdminError::Refused(_) => StatusCode::CONFLICT,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::failure(title, &with_causes(error)).status(status)
    }

    pub(super) fn failure(title: &str, error: &str) -> Self {
        let main = html! {
            section.verdict {
                h1 { i.mark.stuck {} " " (title) }
                pre.error { (error) }
            }
        };
        Self::new(Section::Other, title, main).status(StatusCode::BAD_REQUEST)
    }
}

/// The data that every page shows.
pub(super) struct Frame {
    pub(super) user: Authenticated,
    pub(super) overview: Overview,
    /// The change that the operator has just made.
    done: Option<AuditEntry>,
}

#[derive(Deserialize)]
struct Done {
    done: i64,
}

impl FromRequestParts<Arc<AppState>> for Frame {
    type Rejection = StatusCode;

    async fn from_request_parts(
        parts: &mut Parts,
        app: &Arc<AppState>,
    ) -> Result<Self, StatusCode> {
        let user = parts.extensions.get::<Authenticated>().cloned();
        let mut frame = Self::load(app, user.ok_or(StatusCode::UNAUTHORIZED)?).await;
        // The outcome comes from the audit log, so a link cannot make the page claim anything.
        if let Ok(Query(Done { done })) = Query::try_from_uri(&parts.uri)
            && frame.database_error().is_none()
        {
            let entries = app.admin.audit_log(done.checked_add(1), 1).await;
            frame.done = entries.into_iter().flatten().find(|entry| entry.id == done);
        }
        Ok(frame)
    }
}

impl Frame {
    pub(super) async fn load(app: &AppState, user: Authenticated) -> Self {
        let overview = app.admin.overview().await;
        Self {
            user,
            overview,
            done: None,
        }
    }

    pub(super) const fn urls(&self) -> &Urls {
        &self.user.urls
    }

    /// While the database is unavailable, each further read would wait for its own time-out.
    pub(super) fn database_error(&self) -> Option<&str> {
        self.overview
            .problems
            .iter()
            .find(|it| matches!(it.kind(), ProblemKind::Database | ProblemKind::Schema))?
            .error()
    }

    /// Loads a page, and renders it or its error.
    pub(super) async fn show(
        &self,
        load: impl Future<Output = Result<Page, AdminError>>,
    ) -> Response {
        const TITLE: &str = "This cannot be shown";
        self.render(&match self.database_error() {
            Some(error) => Page::failure(TITLE, error).status(StatusCode::SERVICE_UNAVAILABLE),
            None => load
                .await
                .unwrap_or_else(|error| Page::error(TITLE, &error)),
        })
    }

    pub(super) fn render(&self, page: &Page) -> Response {
        let problems = self.overview.problems.iter();
        let mut gaps =
            problems.filter(|it| matches!(it.kind(), ProblemKind::Unknown | ProblemKind::Broker));
        let gap = gaps.next().filter(|_| page.section != Section::Overview);
        let body = html! {
            div #page.calm[self.overview.problems.iter().all(Problem::is_notice)] {
                (self.header(page))
                @if let Some(entry) = &self.done { div #outcome.notice role="status" { p { (audit::outcome(entry)) } } }
                @if let Some(problem) = gap {
                    div #incomplete.notice {
                        p {
                            i.mark.stuck {} " This page can be incomplete. "
                            a href=(self.urls().to("/")) { (prose(&capitalized(problem.summary()))) } "."
                        }
                    }
                }
                main #main { (page.main) }
                (self.footer())
            }
        };
        let title = format!("{} · {}", page.title, self.service());
        (
            page.status,
            document(self.urls(), &title, page.is_live, &body),
        )
            .into_response()
    }

    fn service(&self) -> String {
        match &self.overview.environment {
            Some(environment) => format!("{}, {environment}", self.overview.service),
            None => self.overview.service.clone(),
        }
    }

    fn header(&self, page: &Page) -> Markup {
        let (urls, overview) = (self.urls(), &self.overview);
        let sections = [
            (Section::Overview, "/", "Overview", None),
            (
                Section::DeadLetters,
                "/dead-letters",
                "Dead letters",
                Some(totals::dead_letters(overview)),
            ),
            (Section::Messages, "/messages", "Messages", None),
            (Section::Consumers, "/consumers", "Consumers", None),
            (Section::Processes, "/processes", "Processes", None),
            (Section::AuditLog, "/audit-log", "Audit log", None),
        ];
        html! {
            header.top {
                div {
                    a.brand href=(urls.to("/")) { b { "outbox" } " " (self.service()) }
                    nav aria-label="Pages" {
                        ul {
                            @for (section, path, name, count) in sections {
                                li {
                                    a href=(urls.to(path)) aria-current=[(section == page.section).then_some("page")] {
                                        (name) @if let Some(count) = count { " " b { (capped(count)) } }
                                    }
                                }
                            }
                        }
                    }
                    form.find role="search" action=(urls.to("/message")) {
                        label.unseen for="find" { "Find messages by an id or an ordering key" }
                        input #find name="id" type="search" placeholder="Message id or key" required;
                        button { "Find" }
                    }
                    p.clock { @if !page.is_live { "As of " } time { (time_of_day(SystemTime::now(), 8)) } " UTC" }
                }
            }
        }
    }

    fn footer(&self) -> Markup {
        let operator = &self.user.operator;
        let permissions = match operator.role {
            Role::Viewer => "who may not open payloads or make changes",
            Role::Inspector => "who may open payloads, but not make changes",
            Role::Admin => "who may make changes",
        };
        html! {
            footer.foot {
                @if let Some(broker) = &self.overview.broker { p { "Broker: " (prose(&broker.to_string())) } }
                p { "Times are in UTC" }
                p { "Signed in as " (operator.name) ", " (permissions) }
                @if self.user.can_sign_out() {
                    form method="post" action=(self.urls().to("/sign-out")) { (csrf_field(&self.user)) button.link { "Sign out" } }
                }
            }
        }
    }
}
