//! The problem of a component that an operator has paused.

use outbox_core::{Problem, internal::one_line, store::Component};

use crate::admin::AuditEntry;

pub(super) fn paused(entry: &AuditEntry, error: Option<&String>) -> Option<Problem> {
    Some(Problem::Paused {
        component: Component::parse(&entry.subject)?,
        by: one_line(&entry.operator_and_reason(), 1000),
        error: error.map(|error| one_line(error, 1000)),
        since: Some(entry.at),
    })
}
