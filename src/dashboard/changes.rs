//! The one path of every change: plan, ask, apply.
//!
//! The server keeps no plan. The question's form carries the narrowed action and the plan's digest.

use std::sync::Arc;

use axum::{
    http::StatusCode,
    response::{IntoResponse, Redirect, Response},
};
use maud::html;

use super::{
    auth::{Role, VerifiedForm},
    frame::{Frame, Page, Section},
    pages::question::question,
    state::{App, AppState},
    text::capitalized,
};
use crate::admin::{Action, Admin, AdminError, Outcome, Plan, Selection};

const NOT_CHANGED: &str = "Nothing was changed";

/// Shows what an action would change.
pub(super) async fn plan(app: App, form: VerifiedForm) -> Response {
    if let Some(response) = form.forbidden(Role::Admin) {
        return response;
    }
    let plan = async { app.admin.plan(requested_action(&form)?).await };
    let page = match plan.await {
        Ok(plan) => question(&form, &plan, false),
        Err(error) => Page::error(NOT_CHANGED, &error),
    };
    Frame::load(&app, form.user).await.render(&page.snapshot())
}

/// Applies the plan that the operator has seen, or asks again.
pub(super) async fn apply(app: App, form: VerifiedForm) -> Response {
    if let Some(response) = form.forbidden(Role::Admin) {
        return response;
    }
    let page = match confirmed_plan(&app.admin, &form).await {
        Ok(Ok(plan)) => {
            let next = match plan.action() {
                Action::RemoveConsumer(_) => "/consumers",
                _ => form.get("back").unwrap_or("/"),
            };
            match run(Arc::clone(&app), plan, &form).await {
                Ok(Outcome {
                    entry: Some(entry), ..
                }) => {
                    let next = form.user.urls.to_untrusted(next);
                    let separator = if next.contains('?') { '&' } else { '?' };
                    return Redirect::to(&format!("{next}{separator}done={entry}")).into_response();
                }
                Ok(outcome) => unchanged(&form, &outcome),
                Err(error) => Page::error(
                    "The change has failed. The audit log says how far it got",
                    &error,
                ),
            }
        }
        Ok(Err(other)) => question(&form, &other, true).status(StatusCode::CONFLICT),
        Err(error) => Page::error(NOT_CHANGED, &error),
    };
    Frame::load(&app, form.user).await.render(&page.snapshot())
}

fn action_field(form: &VerifiedForm) -> Result<Action, AdminError> {
    serde_json::from_str(form.get("action").unwrap_or_default()).map_err(|_| {
        AdminError::Refused("the form has no valid action: load the page again".to_owned())
    })
}

/// Completes a button's action with the ticked ids or the edited payload.
fn requested_action(form: &VerifiedForm) -> Result<Action, AdminError> {
    let mut action = action_field(form)?;
    match &mut action {
        Action::Edit(_, payload) => {
            // Browsers send line breaks as CR LF.
            *payload = form
                .get("payload")
                .unwrap_or_default()
                .replace("\r\n", "\n")
                .into_bytes();
        }
        Action::Replay(Selection::Ids(ids))
        | Action::Discard(Selection::Ids(ids))
        | Action::Restore(Selection::Ids(ids))
        | Action::Erase(Selection::Ids(ids))
        | Action::RetryNow(Selection::Ids(ids))
        | Action::DeadLetterNow(Selection::Ids(ids))
        | Action::Reschedule(Selection::Ids(ids), _)
        | Action::Cancel(Selection::Ids(ids)) => {
            ids.extend(form.all("id").filter_map(|id| id.parse().ok()));
            if ids.is_empty() {
                return Err(AdminError::Refused(
                    "no message is selected: go back, and tick some".to_owned(),
                ));
            }
        }
        _ => {}
    }
    Ok(action)
}

/// Makes the plan again. The inner error is a plan that differs from the one in the question.
async fn confirmed_plan(
    admin: &Admin,
    form: &VerifiedForm,
) -> Result<Result<Plan, Plan>, AdminError> {
    let plan = admin.plan(action_field(form)?).await?;
    if form.get("digest") != Some(&plan.digest()) {
        return Ok(Err(plan));
    }
    let mut action = plan.action().clone();
    if let Action::StartReplay(_, options) = &mut action {
        let number = |name| form.get(name)?.parse::<u32>().ok();
        options.canary = number("canary").unwrap_or(options.canary);
        options.per_second = number("per_second").unwrap_or(options.per_second).max(1);
    }
    if action == *plan.action() {
        return Ok(Ok(plan));
    }
    // The question lets the operator set the pace, which is a part of the digest.
    let paced = admin.plan(action).await?;
    Ok(if paced.messages() == plan.messages() {
        Ok(paced)
    } else {
        Err(paced)
    })
}

/// Runs in a task, so that a closed tab or a proxy's time-out does not stop a change halfway.
async fn run(app: Arc<AppState>, plan: Plan, form: &VerifiedForm) -> Result<Outcome, AdminError> {
    let operator = form.user.operator.name.clone();
    let reason = form.get("reason").unwrap_or_default().trim().to_owned();
    let task = tokio::spawn(async move { app.admin.apply(&plan, &operator, &reason).await });
    let interrupted = |_| Err(AdminError::Refused("the change was interrupted".to_owned()));
    task.await.unwrap_or_else(interrupted)
}

fn unchanged(form: &VerifiedForm, outcome: &Outcome) -> Page {
    let back = form.user.urls.to_untrusted(form.get("back").unwrap_or("/"));
    let main = html! {
        section.verdict {
            h1 { (NOT_CHANGED) }
            p { (capitalized(&outcome.summary)) ". " a href=(back) { "Go back" } }
        }
    };
    Page::new(Section::Other, NOT_CHANGED, main)
}
