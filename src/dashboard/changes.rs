//! Handles every change that an operator makes. A change has three steps:
//!
//! 1. A button posts an action to `/plan`. The server plans the action, and shows the plan as a question.
//! 2. The operator confirms the question, whose form posts the planned action and the plan's digest to `/apply`.
//! 3. The server plans the action again. It applies the plan if the digest is unchanged, and otherwise asks again.
//!
//! The server stores no plan between the steps, so any process can answer each request.

use std::sync::Arc;

use axum::{
    http::StatusCode,
    response::{IntoResponse, Redirect, Response},
};
use maud::html;

use super::{
    auth::{Role, VerifiedForm},
    frame::{Frame, Page, Section},
    pages::question::{Asking, question},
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
        Ok(plan) => question(&form, &plan, Asking::FirstTime),
        Err(error) => Page::error(NOT_CHANGED, &error),
    };
    Frame::load(&app, form.user).await.render(&page.snapshot())
}

/// Applies the plan that the operator has seen, or asks again.
pub(super) async fn apply(app: App, form: VerifiedForm) -> Response {
    if let Some(response) = form.forbidden(Role::Admin) {
        return response;
    }
    let page = match check_plan(&app.admin, &form).await {
        Ok(PlanCheck::Confirmed(plan)) => {
            let next_page = match plan.action() {
                // The page of a removed consumer no longer exists.
                Action::RemoveConsumer(_) => "/consumers",
                _ => form.get("back").unwrap_or("/"),
            };
            match apply_in_task(Arc::clone(&app), plan, &form).await {
                Ok(outcome) => match outcome.entry {
                    Some(entry) => return redirect_with_outcome(&form, next_page, entry),
                    None => unchanged(&form, &outcome),
                },
                Err(error) => Page::error(
                    "The change has failed. The audit log says how far it got",
                    &error,
                ),
            }
        }
        Ok(PlanCheck::Changed(plan)) => {
            question(&form, &plan, Asking::AfterPlanChanged).status(StatusCode::CONFLICT)
        }
        Err(error) => Page::error(NOT_CHANGED, &error),
    };
    Frame::load(&app, form.user).await.render(&page.snapshot())
}

/// Redirects to `page`, which then shows the audit log's `entry` as the outcome of the change.
fn redirect_with_outcome(form: &VerifiedForm, page: &str, entry: i64) -> Response {
    let address = form.user.urls.to_untrusted(page);
    let separator = if address.contains('?') { '&' } else { '?' };
    Redirect::to(&format!("{address}{separator}done={entry}")).into_response()
}

fn action_field(form: &VerifiedForm) -> Result<Action, AdminError> {
    serde_json::from_str(form.get("action").unwrap_or_default()).map_err(|_| {
        AdminError::Refused("the form has no valid action: load the page again".to_owned())
    })
}

/// Returns the action of the pressed button. Fills in the ids of the rows that the operator has ticked, or the payload
/// that the operator has edited.
fn requested_action(form: &VerifiedForm) -> Result<Action, AdminError> {
    let mut action = action_field(form)?;
    match &mut action {
        Action::Edit(_, payload) => {
            // Browsers send each line break of a text area as CR LF, which would change lines that were not edited.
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

/// The result of planning an action again, after the operator has confirmed the question.
enum PlanCheck {
    /// The new plan makes exactly the changes that the operator has confirmed, so it can be applied.
    Confirmed(Plan),
    /// The plan differs from the plan in the question, so the operator must be asked again.
    Changed(Plan),
}

/// Plans the form's action again, and compares the new plan with the plan that the operator has confirmed.
async fn check_plan(admin: &Admin, form: &VerifiedForm) -> Result<PlanCheck, AdminError> {
    let plan = admin.plan(action_field(form)?).await?;
    if form.get("digest") != Some(&plan.digest()) {
        return Ok(PlanCheck::Changed(plan));
    }
    let action = with_chosen_pace(plan.action().clone(), form);
    if action == *plan.action() {
        return Ok(PlanCheck::Confirmed(plan));
    }
    // The operator has entered another rate or canary size for a replay. These options are part of the plan's digest,
    // so the digests of the two plans differ. The plans' messages are compared instead.
    let paced = admin.plan(action).await?;
    Ok(if paced.messages() == plan.messages() {
        PlanCheck::Confirmed(paced)
    } else {
        PlanCheck::Changed(paced)
    })
}

/// Sets a replay's rate and its canary (the number of dead letters to test first) to the values that the operator has
/// entered in the confirmation form.
fn with_chosen_pace(mut action: Action, form: &VerifiedForm) -> Action {
    if let Action::StartReplay(_, options) = &mut action {
        let number = |name| form.get(name)?.parse::<u32>().ok();
        options.canary = number("canary").unwrap_or(options.canary);
        options.per_second = number("per_second").unwrap_or(options.per_second).max(1);
    }
    action
}

/// Applies a plan in a spawned task, so that a closed tab or a proxy's time-out does not stop the change halfway.
async fn apply_in_task(
    app: Arc<AppState>,
    plan: Plan,
    form: &VerifiedForm,
) -> Result<Outcome, AdminError> {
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
