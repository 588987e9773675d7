//! Renders the buttons that begin a change or open a payload. An operator sees only the buttons that the role allows.

use maud::{Html, html};

use crate::{
    admin::{Action, MessageFilter, MessageRef, ReplayOptions, Selection},
    dashboard::auth::{Authenticated, Role, csrf_field},
};

/// The empty selection in the actions of a [`selectable`] table. The server fills it with the ids of the ticked rows.
pub(in crate::dashboard) const TICKED: Selection = Selection::Ids(Vec::new());

pub(in crate::dashboard) fn to_json(action: &Action) -> String {
    serde_json::to_string(action).unwrap_or_default()
}

/// Renders a form with one button, which leads to the page that asks the operator to confirm `action`.
pub(in crate::dashboard) fn button(user: &Authenticated, action: &Action, label: &str) -> Html {
    html! { @if user.has(Role::Admin) { (plan_form(user, user.urls.current(), &submit(action, label))) } }
}

/// Renders a form whose [`submit`] buttons lead to the page that asks for confirmation. After the change, the operator
/// returns to the page `back`.
pub(in crate::dashboard) fn plan_form(user: &Authenticated, back: &str, content: &Html) -> Html {
    html! {
        form method="post" action=(user.urls.to("/plan")) {
            (csrf_field(user))
            input type="hidden" name="back" value=(back);
            (content)
        }
    }
}

pub(in crate::dashboard) fn submit(action: &Action, label: &str) -> Html {
    html! { button name="action" value=(to_json(action)) { (label) "…" } }
}

/// An action, with the text of its button.
pub(in crate::dashboard) struct LabelledAction {
    pub(in crate::dashboard) action: Action,
    pub(in crate::dashboard) label: &'static str,
}

impl LabelledAction {
    pub(in crate::dashboard) const fn new(action: Action, label: &'static str) -> Self {
        Self { action, label }
    }
}

/// Renders the buttons that apply `actions` to all messages that match the filter of a list, on any of its pages.
pub(in crate::dashboard) fn for_all(user: &Authenticated, actions: &[LabelledAction]) -> Html {
    html! {
        @if user.has(Role::Admin) {
            div #all.acts.bulk {
                span.soft { "All that match:" }
                @for LabelledAction { action, label } in actions { (button(user, action, label)) }
            }
        }
    }
}

/// The row of one message in a [`selectable`] table.
pub(in crate::dashboard) struct SelectableRow {
    pub(in crate::dashboard) id: MessageRef,
    /// The row's `td` elements, without the enclosing `tr`.
    pub(in crate::dashboard) cells: Html,
}

/// Returns the actions for all dead letters that match `filter`.
pub(in crate::dashboard) fn for_all_dead(filter: &MessageFilter) -> [LabelledAction; 2] {
    [
        LabelledAction::new(
            Action::StartReplay(filter.clone().into(), ReplayOptions::default()),
            "Replay all",
        ),
        LabelledAction::new(Action::Discard(filter.clone().into()), "Discard all"),
    ]
}

/// Renders a table with a checkbox per row, and with buttons that apply `actions` to the ticked rows. An operator who
/// may not make changes gets the plain table.
pub(in crate::dashboard) fn selectable(
    user: &Authenticated,
    actions: &[LabelledAction],
    head: &Html,
    rows: impl Iterator<Item = SelectableRow>,
) -> Html {
    let can_select = user.has(Role::Admin) && !actions.is_empty();
    let table = html! {
        table.list {
            thead {
                tr {
                    @if can_select {
                        th.tick scope="col" { input.select-all type="checkbox" aria-label="Select all" hidden; }
                    }
                    (head)
                }
            }
            tbody {
                @for row in rows {
                    tr id=(row.id) {
                        @if can_select {
                            td.tick { input type="checkbox" name="id" value=(row.id) aria-label={ "Select " (row.id) }; }
                        }
                        (row.cells)
                    }
                }
            }
        }
    };
    if !can_select {
        return table;
    }
    let content = html! {
        div.acts.bulk {
            span.soft { "Selected:" }
            @for LabelledAction { action, label } in actions { (submit(action, label)) }
        }
        (table)
    };
    plan_form(user, user.urls.current(), &content)
}

/// Renders a button that opens a payload. If `field` is `id`, `value` names a message. If `field` is `entry`, `value`
/// names the audit log's entry of an edit, and the button opens the payload from before the edit.
pub(in crate::dashboard) fn open_payload(
    user: &Authenticated,
    field: &str,
    value: &str,
    label: &str,
) -> Html {
    html! {
        @if user.has(Role::Inspector) {
            form method="post" action=(user.urls.to("/payload")) {
                (csrf_field(user))
                button name=(field) value=(value) { (label) }
            }
        }
    }
}
