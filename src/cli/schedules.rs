//! Implements `outbox schedules`, which lists the recurring events, and runs one now.

use super::{
    error::CommandError,
    output::{
        format, note,
        text::{optional, plain},
    },
    session::CommandSession,
};
use crate::admin::{Action, AdminError};

pub(crate) async fn list(session: &CommandSession<'_>) -> Result<(), CommandError> {
    let schedules = session.admin.schedules().await?;
    let header = ["SCHEDULE", "LAST RUN", "NEXT RUN"];
    session.out.list(&schedules, header, |schedule| {
        [
            plain(&schedule.name),
            optional(schedule.last_run_at.map(format::relative)),
            optional(schedule.next_run_at.map(format::relative)),
        ]
    });
    if schedules.is_empty() {
        note("no schedules");
    }
    Ok(())
}

/// Returns the action that gives the schedule `name` an extra run.
pub(crate) async fn run_now(
    session: &CommandSession<'_>,
    name: &str,
) -> Result<Action, CommandError> {
    let schedules = session.admin.schedules().await?;
    let refusal = match schedules.iter().find(|schedule| schedule.name == name) {
        Some(schedule) if !schedule.timers.is_empty() => return Ok(schedule.run_now()),
        Some(_) => format!(
            "schedule `{name}` has no next period whose event could be copied: start a process with the schedule, or wait \
             until a cancelled period has passed"
        ),
        None => format!("the service has no schedule `{name}`: `schedules list` shows the names"),
    };
    Err(AdminError::Refused(refusal).into())
}
