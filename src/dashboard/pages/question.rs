//! Shows the plan of a change, and asks the operator to confirm the plan.

use maud::{Html, html};
use uuid::Uuid;

use crate::{
    admin::{Action, Component, MessageState, Plan, RESTORABLE_FOR},
    dashboard::{
        auth::{VerifiedForm, csrf_field},
        components::{buttons::to_json, links},
        frame::{Page, Section},
        paging::PAGE_SIZE,
        text::{ago, counted, number, prose, rough},
        urls::Urls,
    },
};

/// The reason why the operator is asked to confirm a plan.
#[derive(Clone, Copy, PartialEq)]
pub(in crate::dashboard) enum Asking {
    /// The operator has pressed the button of an action.
    FirstTime,
    /// The operator has confirmed an earlier plan. That plan was not applied, because its messages have changed.
    AfterPlanChanged,
}

pub(in crate::dashboard) fn question(form: &VerifiedForm, plan: &Plan, asking: Asking) -> Page {
    let urls = &form.user.urls;
    let back = form.get("back").unwrap_or("/");
    let title = if plan.is_empty() {
        "There is nothing to change".to_owned()
    } else {
        format!("{}?", plan.question())
    };
    let main = html! {
        section.verdict {
            div.lead {
                div {
                    @if asking == Asking::AfterPlanChanged {
                        p.need role="alert" {
                            b { "Nothing was changed, because the messages are no longer those that you confirmed." }
                        }
                    }
                    h1 { (title) }
                    @if plan.is_empty() {
                        p {
                            @if plan.warnings().is_empty() { "The messages are gone, or in another state. " }
                            a href=(urls.to_untrusted(back)) { "Go back" }
                        }
                    } @else {
                        p { (effect(plan)) }
                    }
                    @if let Some(filter) = plan.filter() { p #filter { "The filter: " b { (filter) } "." } }
                    ul.warnings {
                        @for warning in plan.warnings() { li { i.mark.late {} " " (prose(warning)) } }
                        @if !plan.missing().is_empty() && (!plan.is_empty() || plan.warnings().is_empty()) {
                            @let missing = counted(plan.missing().len() as u64, "message");
                            li { i.mark.none {} " Gone or in another state: " (missing) "." }
                        }
                    }
                    @if let Action::Edit(_, payload) = plan.action() { pre.error { (String::from_utf8_lossy(payload)) } }
                }
                @if !plan.is_empty() { (confirmation_form(form, plan, back)) }
            }
        }
        @if !plan.messages().is_empty() { (counts(plan)) }
        @if plan.messages().iter().any(|message| message.state != MessageState::Cancelled) && !plan.causes().is_empty() { (causes(urls, plan)) }
        @if !plan.messages().is_empty() { (messages(urls, plan)) }
    };
    Page::new(Section::Other, title, main)
}

/// Renders the form that applies the plan. The form carries the plan's digest, a hash with which the server detects
/// that the plan has changed meanwhile.
fn confirmation_form(form: &VerifiedForm, plan: &Plan, back: &str) -> Html {
    let urls = &form.user.urls;
    let typed = |name, default: u32| {
        form.get(name)
            .map_or_else(|| default.to_string(), str::to_owned)
    };
    html! {
        form.first method="post" action=(urls.to("/apply")) {
            (csrf_field(&form.user))
            input type="hidden" name="back" value=(back);
            input type="hidden" name="action" value=(to_json(plan.action()));
            input type="hidden" name="digest" value=(plan.digest());
            input type="hidden" name="confirmation" value=(Uuid::new_v4());
            @for name in ["payload", "version"] {
                @if let Some(value) = form.get(name) { input type="hidden" name=(name) value=(value); }
            }
            @if let Action::StartReplay(_, options) = plan.action() {
                label {
                    "Canary: how many go first"
                    input name="canary" type="number" min="0" value=(typed("canary", options.canary));
                }
                label {
                    "Dead letters per second, at most"
                    input name="per_second" type="number" min="1" value=(typed("per_second", options.per_second));
                }
            }
            label {
                "Reason, for the audit log"
                input name="reason" maxlength="1000" value=[form.get("reason")] autofocus;
            }
            div.acts.bulk {
                button #confirm { (plan.question()) }
                @if matches!(plan.action(), Action::Edit(..)) {
                    button name="revise" value="1" formaction=(urls.to("/plan")) { "Change the text" }
                }
                a href=(urls.to_untrusted(back)) { "Go back" }
            }
        }
    }
}

/// Returns sentences that explain the consequences of an action.
fn effect(plan: &Plan) -> String {
    let kept = rough(RESTORABLE_FOR);
    let text = match plan.action() {
        Action::Pause(Component::Consumer(_)) => {
            "Its messages then wait in the broker. All processes stop within five seconds, also after a restart. \
             Running handlers finish."
        }
        Action::Pause(_) => {
            "Events then wait in the outbox, also those of other services in this database."
        }
        Action::Resume(_) => "The waiting messages then continue, the oldest first.",
        Action::Replay(_) => {
            "Each goes again to the place where it failed, with all of its attempts."
        }
        Action::StartReplay(..) => {
            "The canary goes first. If one of its messages fails again, the replay stops, and the others stay dead \
             letters."
        }
        Action::StopReplay(_) => {
            "The dead letters that are not replayed yet stay. You can resume the replay later."
        }
        Action::Discard(_) => {
            &format!("They will not be handled. You can restore them for {kept}.")
        }
        Action::Cancel(_) if plan.schedule().is_some() => {
            "The schedule skips this period, and continues with the next one. You can restore the period until it is due."
        }
        Action::Cancel(_) => &format!(
            "A scheduled event is not published. Any other message has no further effect in this service. You can \
                 restore for {kept} those that have not started when you confirm. The result counts the others."
        ),
        Action::Restore(_) => {
            "A discarded message becomes a dead letter again. A cancelled timer is scheduled again for its time, and another \
             cancelled message waits for its consumer again."
        }
        Action::Erase(_)
        | Action::RemoveConsumer(_)
        | Action::RemoveSubject(_)
        | Action::Reset(_)
        | Action::AcceptUnread(_) => "This cannot be undone.",
        #[cfg(feature = "sagas")]
        Action::EraseSaga(_) => "The state is deleted. This cannot be undone.",
        Action::Edit(..) => &format!(
            "The message is replayed with this payload. The audit log keeps the old one for {kept}."
        ),
        Action::ReleaseKey(_) => {
            "Later messages of the key then pass, so the key's order is lost. The dead letter stays."
        }
        Action::RetryNow(_) => "Their next attempt starts now.",
        Action::DeadLetterNow(_) => {
            "They get no further attempt, and stay dead letters until you replay or discard them."
        }
        Action::Reschedule(_, delay) if delay.is_zero() && plan.schedule().is_some() => {
            "The schedule publishes one more event now. This cannot be undone."
        }
        Action::Reschedule(_, delay) if delay.is_zero() => {
            "They are published now. This cannot be undone."
        }
        Action::Reschedule(_, delay) => &format!("They are published in {}.", rough(*delay)),
        Action::AcknowledgeLoss(_) => {
            "The loss is no longer reported. This does not bring the messages back."
        }
        _ => "",
    };
    text.to_owned()
}

fn counts(plan: &Plan) -> Html {
    let counts = plan.counts();
    html! {
        section #counts {
            table.counts {
                caption {
                    "By state and tenant"
                    @if counts.len() > PAGE_SIZE as usize { small { "the first " (PAGE_SIZE) " of " (number(counts.len() as u64)) " rows" } }
                }
                thead { tr { th scope="col" { "State" } th scope="col" { "Tenant" } th.number scope="col" { "Messages" } } }
                tbody {
                    @for count in counts.iter().take(PAGE_SIZE as usize) {
                        tr {
                            td { (count.state) }
                            td.text { @match &count.tenant { Some(tenant) => (tenant), None => span.soft { "none known" } } }
                            td.number { (number(count.count)) }
                        }
                    }
                }
            }
        }
    }
}

fn causes(urls: &Urls, plan: &Plan) -> Html {
    html! {
        section {
            table {
                caption { "Their causes" }
                thead {
                    tr {
                        th scope="col" { "Error" }
                        th scope="col" { "Where" }
                        th.more scope="col" { "First" }
                        th.number scope="col" { "Messages" }
                    }
                }
                tbody {
                    @for cause in plan.causes() {
                        tr {
                            td.text { code { (cause.error) } }
                            td { (links::consumer(urls, cause.consumer.as_deref())) }
                            td.more { (ago(cause.first)) }
                            td.number { (number(cause.count)) }
                        }
                    }
                }
            }
        }
    }
}

fn messages(urls: &Urls, plan: &Plan) -> Html {
    let all = plan.messages().len();
    let shown = PAGE_SIZE as usize;
    html! {
        section {
            table {
                caption {
                    "The messages"
                    @if all > shown { small { "the first " (shown) " of " (number(all as u64)) } }
                }
                thead {
                    tr {
                        th scope="col" { "Message" }
                        th.more scope="col" { "Where" }
                        th.more scope="col" { "Key" }
                        th scope="col" { "State" }
                    }
                }
                tbody {
                    @for message in plan.messages().iter().take(shown) {
                        tr {
                            (links::identity_cells(
                                urls, &message.id, message.event_type.as_deref(), message.consumer.as_deref(), message.key.as_deref(),
                            ))
                            td.text {
                                (message.state)
                                @for detail in message.tenant.iter().chain(&message.name) { br; small.soft { (detail) } }
                            }
                        }
                    }
                }
            }
        }
    }
}
