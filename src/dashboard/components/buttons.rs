//! Buttons that lead to the question about a change. Only operators who may make changes see them.

use maud::{Markup, html};

use crate::{
    admin::{Action, MessageRef, Selection},
    dashboard::auth::{Authenticated, Role, csrf_field},
};

/// The selection of a button that [`selectable`] completes with the ticked rows.
pub(in crate::dashboard) const TICKED: Selection = Selection::Ids(Vec::new());

pub(in crate::dashboard) fn to_json(action: &Action) -> String {
    serde_json::to_string(action).unwrap_or_default()
}

pub(in crate::dashboard) fn button(user: &Authenticated, action: &Action, label: &str) -> Markup {
    html! { @if user.has(Role::Admin) { (plan_form(user, user.urls.current(), &submit(action, label))) } }
}

/// A form whose [`submit`] buttons lead to a question, and afterwards to the page `back`.
pub(in crate::dashboard) fn plan_form(
    user: &Authenticated,
    back: &str,
    content: &Markup,
) -> Markup {
    html! {
        form method="post" action=(user.urls.to("/plan")) {
            (csrf_field(user))
            input type="hidden" name="back" value=(back);
            (content)
        }
    }
}

pub(in crate::dashboard) fn submit(action: &Action, label: &str) -> Markup {
    html! { button name="action" value=(to_json(action)) { (label) "…" } }
}

/// A table whose rows can be ticked, with buttons for the ticked rows. `rows` have their cells without `tr`.
pub(in crate::dashboard) fn selectable(
    user: &Authenticated,
    actions: &[(Action, &str)],
    head: &Markup,
    rows: impl Iterator<Item = (MessageRef, Markup)>,
) -> Markup {
    let can_select = user.has(Role::Admin) && !actions.is_empty();
    let table = html! {
        table.list {
            thead {
                tr {
                    @if can_select { th.tick scope="col" { input.select-all type="checkbox" aria-label="Select all" hidden; } }
                    (head)
                }
            }
            tbody {
                @for (id, cells) in rows {
                    tr id=(id) {
                        @if can_select { td.tick { input type="checkbox" name="id" value=(id) aria-label={ "Select " (id) }; } }
                        (cells)
                    }
                }
            }
        }
    };
    if !can_select {
        return table;
    }
    let content = html! {
        div.acts.bulk { span.soft { "Selected:" } @for (action, label) in actions { (submit(action, label)) } }
        (table)
    };
    plan_form(user, user.urls.current(), &content)
}

/// A button that shows a payload. `field` is `id` for a message, or `entry` for the original of an edit.
pub(in crate::dashboard) fn open_payload(
    user: &Authenticated,
    field: &str,
    value: &str,
    label: &str,
) -> Markup {
    html! {
        @if user.has(Role::Inspector) {
            form method="post" action=(user.urls.to("/payload")) { (csrf_field(user)) button name=(field) value=(value) { (label) } }
        }
    }
}
