//! Handles every change that an operator makes. A change has three steps:
//!
//! 1. A button posts an action to `/plan`. The server plans the action, and shows the plan as a question.
//! 2. The operator confirms the question, whose form posts the planned action and the plan's digest to `/apply`.
//! 3. The server plans the action again. It applies the plan if the digest is unchanged, and otherwise asks again.
//!
//! The server stores no plan between the steps, so any process can answer each request. Each question has a random id, which the
//! audit log takes only once. So a repeated confirmation changes nothing, and shows the result of the first one.

use std::{sync::Arc, time::Duration};

use axum::{
    http::StatusCode,
    response::{IntoResponse, Redirect, Response},
};
use maud::{Html, html};
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use super::{
    auth::{Role, VerifiedForm},
    components::buttons::plan_form,
    frame::{Frame, Page, Section, status_of},
    pages::{
        editor,
        question::{Asking, question},
    },
    state::{App, AppState},
    text::capitalized,
};
use crate::{
    admin::{Action, Admin, AdminError, AuditState, MessageRef, Outcome, Plan, Selection},
    causes::with_causes,
};

const NOT_CHANGED: &str = "Nothing was changed";
/// How long a repeated confirmation waits for the result of the first one. The next page shows a later result.
const RESULT_WAIT: Duration = Duration::from_secs(10);

/// Shows what an action would change.
pub(super) async fn plan(app: App, form: VerifiedForm) -> Response {
    if let Some(response) = form.forbidden(Role::Admin) {
        return response;
    }
    let page = app.promptly(ask(&app.admin, &form)).await;
    let page = page.unwrap_or_else(|error| failure(&form, NOT_CHANGED, &error));
    Frame::load(&app, form.user).await.render(&page.snapshot())
}

async fn ask(admin: &Admin, form: &VerifiedForm) -> Result<Page, AdminError> {
    let action = requested_action(form)?;
    if let Action::Edit(id, _) = &action
        && let Some(editor) = editor_again(admin, form, id).await?
    {
        return Ok(editor);
    }
    Ok(question(
        form,
        &admin.plan(action).await?,
        Asking::FirstTime,
    ))
}

/// Returns the editor if the operator wants to go back to it, or if the letter is no longer the one that was opened.
async fn editor_again(
    admin: &Admin,
    form: &VerifiedForm,
    id: &MessageRef,
) -> Result<Option<Page>, AdminError> {
    if form.get("revise").is_some() {
        return Ok(Some(editor::again(form, id, None, &html! {})));
    }
    let Some(letter) = admin.dead_letters_of(id).await?.pop() else {
        return Err(AdminError::Refused(
            "the message is no longer a dead letter: somebody has replayed, edited or discarded it"
                .to_owned(),
        ));
    };
    let version = editor::version(&letter);
    if form.get("version") == Some(&version) {
        return Ok(None);
    }
    let current = admin.open(id, &form.user.operator.name).await?;
    let notice = html! {
        p.need role="alert" {
            b { "Nothing was changed, because somebody has edited or replayed this dead letter since you opened it." }
            " Compare your text with its payload and its error:"
        }
        @if let Some(content) = current { pre.error { (String::from_utf8_lossy(&content.payload)) } }
        pre.error { (letter.error) }
    };
    Ok(Some(
        editor::again(form, id, Some(&version), &notice).status(StatusCode::CONFLICT),
    ))
}

/// Shows an error with a form that has all that the operator has chosen and typed.
fn failure(form: &VerifiedForm, title: &str, error: &AdminError) -> Page {
    if let Ok(Action::Edit(id, _)) = action_field(form) {
        let notice =
            html! { p.need role="alert" { b { (title) "." } } pre.error { (with_causes(error)) } };
        return editor::again(form, &id, None, &notice).status(status_of(error));
    }
    let fields = html! {
        @for name in ["action", "id", "canary", "per_second"] {
            @for value in form.all(name) { input type="hidden" name=(name) value=(value); }
        }
        @if let Some(reason) = form.get("reason") { label { "Reason, for the audit log" input name="reason" value=(reason); } }
        div.acts.bulk { button { "Try again…" } (go_back(form)) }
    };
    Page::error(title, error).and(&plan_form(
        &form.user,
        form.get("back").unwrap_or("/"),
        &fields,
    ))
}

fn go_back(form: &VerifiedForm) -> Html {
    html! { a href=(form.user.urls.to_untrusted(form.get("back").unwrap_or("/"))) { "Go back" } }
}

/// Applies the plan that the operator has seen, or asks again.
pub(super) async fn apply(app: App, form: VerifiedForm) -> Response {
    if let Some(response) = form.forbidden(Role::Admin) {
        return response;
    }
    let page = match confirm(&app, &form).await {
        Ok(Confirmation::Recorded(entry)) => return redirect_with_outcome(&form, entry),
        Ok(Confirmation::Answered(page)) => page,
        Err(error) => failure(&form, NOT_CHANGED, &error),
    };
    Frame::load(&app, form.user).await.render(&page.snapshot())
}

/// The result of a confirmation.
enum Confirmation {
    /// This entry of the audit log has the result.
    Recorded(i64),
    Answered(Page),
}

async fn confirm(app: &Arc<AppState>, form: &VerifiedForm) -> Result<Confirmation, AdminError> {
    let admin = &app.admin;
    let id = form.get("confirmation").and_then(|id| id.parse().ok());
    let id = id.ok_or_else(|| AdminError::Refused("the form has no id: try again".to_owned()))?;
    let first_result = async || {
        let entry = app.promptly(admin.entry_of_confirmation(id)).await?;
        if let Some(entry) = entry {
            let _ = timeout(RESULT_WAIT, until_ended(admin, entry)).await;
        }
        Ok::<_, AdminError>(entry.map(Confirmation::Recorded))
    };
    if let Some(recorded) = first_result().await? {
        return Ok(recorded);
    }

    let page = match app.promptly(check_plan(admin, form)).await {
        Ok(PlanCheck::Confirmed(plan)) => {
            match apply_in_task(Arc::clone(app), plan, id, form).await {
                // Another operator's edit can come between the check and the change.
                Ok(Some(outcome))
                    if outcome.changed.is_empty()
                        && matches!(action_field(form), Ok(Action::Edit(..))) =>
                {
                    let page = ask(admin, form)
                        .await
                        .unwrap_or_else(|error| failure(form, NOT_CHANGED, &error));
                    return Ok(Confirmation::Answered(page));
                }
                Ok(Some(Outcome {
                    entry: Some(entry), ..
                })) => return Ok(Confirmation::Recorded(entry)),
                Ok(outcome) => unchanged(form, &outcome.unwrap_or_default()),
                Err(error) => {
                    let title = "The change has failed. The audit log says how far it got";
                    return Ok(Confirmation::Answered(failure(form, title, &error)));
                }
            }
        }
        Ok(PlanCheck::Changed(plan)) => match plan.action() {
            Action::Edit(..) => ask(admin, form)
                .await
                .unwrap_or_else(|error| failure(form, NOT_CHANGED, &error)),
            _ => question(form, &plan, Asking::AfterPlanChanged).status(StatusCode::CONFLICT),
        },
        Err(error) => failure(form, NOT_CHANGED, &error),
    };
    // The first click of a double click can have changed the messages in the meantime.
    Ok(first_result()
        .await?
        .unwrap_or(Confirmation::Answered(page)))
}

async fn until_ended(admin: &Admin, entry: i64) {
    while let Ok(entries) = admin.audit_log(entry.checked_add(1), 1).await
        && entries
            .iter()
            .any(|found| found.id == entry && found.state == AuditState::Started)
    {
        sleep(Duration::from_millis(100)).await;
    }
}

/// Redirects to the page of the pressed button, which then shows the audit log's `entry` as the outcome of the change.
fn redirect_with_outcome(form: &VerifiedForm, entry: i64) -> Response {
    let resumed = format!("/replay?id={entry}");
    let page = match action_field(form) {
        // The page of a removed consumer no longer exists.
        Ok(Action::RemoveConsumer(_)) => "/consumers",
        Ok(Action::StartReplay(Selection::Matching(filter), _)) if filter.replay.is_some() => {
            &resumed
        }
        _ => form.get("back").unwrap_or("/"),
    };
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
        Action::Edit(_, payload) => *payload = form.get("payload").unwrap_or_default().into(),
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
    Ok(with_chosen_pace(action, form))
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
    confirmation: Uuid,
    form: &VerifiedForm,
) -> Result<Option<Outcome>, AdminError> {
    let operator = form.user.operator.name.clone();
    let reason = form.get("reason").unwrap_or_default().trim().to_owned();
    let task = tokio::spawn(async move {
        app.admin
            .apply_once(&plan, confirmation, &operator, &reason)
            .await
    });
    let interrupted = |_| Err(AdminError::Refused("the change was interrupted".to_owned()));
    task.await.unwrap_or_else(interrupted)
}

fn unchanged(form: &VerifiedForm, outcome: &Outcome) -> Page {
    let main = html! {
        section.verdict {
            h1 { (NOT_CHANGED) }
            p { (capitalized(&outcome.summary)) ". " (go_back(form)) }
        }
    };
    Page::new(Section::Other, NOT_CHANGED, main)
}
