//! Renders the header and the footer around each page of an authenticated operator.
//!
//! An axum handler extracts a [`Frame`], builds a [`Page`], and passes the page to the frame.

use std::{sync::Arc, time::SystemTime};

use axum::{
    extract::{FromRequestParts, Query},
    http::{StatusCode, request::Parts},
    response::{IntoResponse, Response},
};
use maud::{Html, html};
use serde::Deserialize;

use super::{
    auth::{Authenticated, Role, csrf_field},
    components::{audit, totals},
    document::{Refresh, document},
    state::AppState,
    text::{TimePrecision, capitalized, capped, prose, time_of_day},
    urls::Urls,
};
use crate::{
    admin::{AdminError, AuditEntry, Overview},
    causes::with_causes,
    health::{Problem, ProblemKind},
};

/// The entry of the navigation that a page highlights.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Section {
    Overview,
    DeadLetters,
    Messages,
    Sagas,
    Consumers,
    Processes,
    AuditLog,
    /// The page highlights no entry.
    Other,
}

/// The entries of the navigation, each with its path and its label.
const NAVIGATION: [(Section, &str, &str); 7] = [
    (Section::Overview, "/", "Overview"),
    (Section::DeadLetters, "/dead-letters", "Dead letters"),
    (Section::Messages, "/messages", "Messages"),
    (Section::Sagas, "/sagas", "Sagas"),
    (Section::Consumers, "/consumers", "Consumers"),
    (Section::Processes, "/processes", "Processes"),
    (Section::AuditLog, "/audit-log", "Audit log"),
];

/// The content of a page.
pub(super) struct Page {
    section: Section,
    title: String,
    main: Html,
    status: StatusCode,
    refresh: Refresh,
}

impl Page {
    pub(super) fn new(section: Section, title: impl Into<String>, main: Html) -> Self {
        Self {
            section,
            title: title.into(),
            main,
            status: StatusCode::OK,
            refresh: Refresh::Live,
        }
    }

    pub(super) fn status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    /// Turns off the periodic reload of the page. The header then shows "As of" before the time.
    pub(super) fn snapshot(self) -> Self {
        Self {
            refresh: Refresh::Snapshot,
            ..self
        }
    }

    pub(super) fn error(title: &str, error: &AdminError) -> Self {
        Self::failure(title, &with_causes(error)).status(status_of(error))
    }

    /// Adds `more` below the page's content.
    pub(super) fn and(self, more: &Html) -> Self {
        Self {
            main: html! { (self.main) (more) },
            ..self
        }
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

pub(super) const fn status_of(error: &AdminError) -> StatusCode {
    match error {
        AdminError::UnknownName { .. } => StatusCode::NOT_FOUND,
        AdminError::Refused(_) => StatusCode::CONFLICT,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}

/// The data that every page shows.
pub(super) struct Frame {
    pub(super) user: Authenticated,
    pub(super) overview: Overview,
    /// The audit log's entry for the change that the operator has just made.
    outcome: Option<AuditEntry>,
    /// Whether the navigation has the page of sagas.
    has_sagas: bool,
}

/// The query parameter that the redirect after a change adds.
#[derive(Deserialize)]
struct OutcomeQuery {
    /// The id of the change's entry in the audit log.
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
        // After a change, the address has only the id of the change's audit entry, and no text to show. The text comes
        // from the audit log, so that a forged link cannot make the page report a change that did not happen.
        if let Ok(Query(OutcomeQuery { done })) = Query::try_from_uri(&parts.uri)
            && frame.database_error().is_none()
        {
            let entries = app.admin.audit_log(done.checked_add(1), 1).await;
            frame.outcome = entries.into_iter().flatten().find(|entry| entry.id == done);
        }
        Ok(frame)
    }
}

impl Frame {
    pub(super) async fn load(app: &AppState, user: Authenticated) -> Self {
        let overview = tokio::select! {
            biased;
            overview = app.admin.overview() => overview,
            problem = app.admin.until_unreachable() => {
                let mut overview = Overview::default();
                app.admin.bus().service().clone_into(&mut overview.service);
                overview.problems.push(problem);
                overview
            }
        };
        Self {
            user,
            overview,
            outcome: None,
            #[cfg(feature = "sagas")]
            has_sagas: app.admin.has_sagas(),
            #[cfg(not(feature = "sagas"))]
            has_sagas: false,
        }
    }

    pub(super) const fn urls(&self) -> &Urls {
        &self.user.urls
    }

    /// Returns the error with which the overview found the database or its tables unusable. Pages then skip their
    /// reads, because each further read could wait for its own time-out.
    pub(super) fn database_error(&self) -> Option<&str> {
        self.overview
            .problems
            .iter()
            .find(|problem| matches!(problem.kind(), ProblemKind::Database | ProblemKind::Schema))?
            .error()
    }

    /// Awaits `load`, and renders its page or its error. `load` does not run while the database is unusable.
    pub(super) async fn show(
        &self,
        load: impl Future<Output = Result<Page, AdminError>>,
    ) -> Response {
        const TITLE: &str = "This cannot be shown";
        let page = match self.database_error() {
            Some(error) => Page::failure(TITLE, error).status(StatusCode::SERVICE_UNAVAILABLE),
            None => load
                .await
                .unwrap_or_else(|error| Page::error(TITLE, &error)),
        };
        self.render(&page)
    }

    pub(super) fn render(&self, page: &Page) -> Response {
        let body = html! {
            div #page.calm[self.overview.problems.iter().all(Problem::is_notice)] {
                (self.header(page))
                @if let Some(entry) = &self.outcome {
                    div #outcome.notice role="status" { p { (audit::outcome(entry)) } }
                }
                // The overview page already lists all problems, so it needs no warning that its data can be incomplete.
                @if page.section != Section::Overview { (self.incomplete_notice()) }
                main #main { (page.main) }
                (self.footer())
            }
        };
        let title = format!("{} · {}", page.title, self.service());
        let html = document(self.urls(), &title, page.refresh, &body);
        (page.status, html).into_response()
    }

    /// Renders a warning if the broker or another source of the page's data could not be read.
    fn incomplete_notice(&self) -> Html {
        let hides_data = |problem: &&Problem| {
            matches!(problem.kind(), ProblemKind::Unknown | ProblemKind::Broker)
        };
        html! {
            @if let Some(problem) = self.overview.problems.iter().find(hides_data) {
                div #incomplete.notice {
                    p {
                        i.mark.stuck {} " This page can be incomplete. "
                        a href=(self.urls().to("/")) { (prose(&capitalized(problem.summary()))) } "."
                    }
                }
            }
        }
    }

    fn service(&self) -> String {
        match &self.overview.environment {
            Some(environment) => format!("{}, {environment}", self.overview.service),
            None => self.overview.service.clone(),
        }
    }

    fn header(&self, page: &Page) -> Html {
        let urls = self.urls();
        let dead_letters = totals::dead_letters(&self.overview);
        let entries = NAVIGATION
            .into_iter()
            .filter(|(section, ..)| *section != Section::Sagas || self.has_sagas);
        html! {
            header.top {
                div {
                    a.brand href=(urls.to("/")) { b { "outbox" } " " (self.service()) }
                    nav aria-label="Pages" {
                        ul {
                            @for (section, path, name) in entries {
                                li {
                                    a href=(urls.to(path)) aria-current=[(section == page.section).then_some("page")] {
                                        (name)
                                        @if section == Section::DeadLetters { " " b { (capped(dead_letters)) } }
                                    }
                                }
                            }
                        }
                    }
                    form.find role="search" action=(urls.to("/message")) {
                        label.unseen for="find" { "Find messages by an id, an ordering key or the name of a timer" }
                        input #find name="id" type="search" placeholder="Id or key" required;
                        button { "Find" }
                    }
                    p.clock {
                        @if page.refresh == Refresh::Snapshot { "As of " }
                        time { (time_of_day(SystemTime::now(), TimePrecision::Second)) } " UTC"
                    }
                }
            }
        }
    }

    fn footer(&self) -> Html {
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
                    form method="post" action=(self.urls().to("/sign-out")) {
                        (csrf_field(&self.user))
                        button.link { "Sign out" }
                    }
                }
            }
        }
    }
}
