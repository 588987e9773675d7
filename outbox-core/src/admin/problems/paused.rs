//! The problem of a component that an operator has paused.

use crate::{
    problem::Problem,
    store::{AuditEntry, Component},
    telemetry::one_line,
};

pub(super) fn paused(entry: &AuditEntry, error: Option<&String>) -> Option<Problem> {
    Some(Problem::Paused {
        component: Component::parse(&entry.subject)?,
        by: one_line(&entry.operator_and_reason(), 1000),
        error: error.map(|error| one_line(error, 1000)),
        since: Some(entry.at),
    })
}
