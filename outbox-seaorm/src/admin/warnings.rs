//! Adds to a plan what its action will lose, and why the action may not help.

use std::{collections::BTreeSet, time::SystemTime};

use outbox_core::{
    broker::DeadLetterId,
    internal::{counted, one_line, rough},
    store::SCHEDULE_PREFIX,
};

use super::{
    action::Action,
    error::AdminError,
    handle::{Admin, ConsumerHalt},
    plan::Plan,
    selection::MessageRef,
    sql,
};
use crate::dead_letter::read;

impl Admin {
    /// Adds the warnings that follow from the plan's action and messages.
    pub(super) async fn add_warnings(&self, plan: &mut Plan) -> Result<(), AdminError> {
        self.warn_of_obstacles(plan).await?;
        #[cfg(feature = "sagas")]
        self.warn_of_sagas(plan).await?;
        warn_of_waiting_sagas(plan);
        warn_of_askers(plan);
        warn_of_skipped_periods(plan);
        self.warn_of_released_keys(plan).await?;
        self.warn_of_earlier_edit(plan).await?;
        self.warn_of_extra_runs(plan).await
    }

    /// A restore brings a discarded letter back, but not the order of its key.
    async fn warn_of_released_keys(&self, plan: &mut Plan) -> Result<(), AdminError> {
        if !matches!(plan.action, Action::Discard(_)) {
            return Ok(());
        }
        let mut numbers = Vec::new();
        let mut blocking = 0;
        for message in plan.messages.iter().filter(|message| message.key.is_some()) {
            match message.id {
                MessageRef::Stored(DeadLetterId::Consumer(number)) => numbers.push(number),
                MessageRef::Stored(event) => {
                    blocking += u64::from(self.blocks_its_key(event).await?)
                }
                MessageRef::Message { .. } => {}
            }
        }
        blocking += read::count_blocking(self.store(), &numbers).await?;
        if blocking > 0 {
            plan.warnings.push(format!(
                "This releases {}, whose later messages then pass. A restore does not undo that.",
                counted(blocking, "blocked key")
            ));
        }
        Ok(())
    }

    /// The new payload can rest on the one from before another operator's edit.
    async fn warn_of_earlier_edit(&self, plan: &mut Plan) -> Result<(), AdminError> {
        let (Action::Edit(..) | Action::EditHeaders(..), [message]) =
            (&plan.action, &plan.messages[..])
        else {
            return Ok(());
        };
        let Some(id) = message.message_id else {
            return Ok(());
        };
        let actions = sql::trace::operator_actions(self.store(), id).await?;
        if let Some(edit) = actions.iter().rfind(|entry| entry.action == "edit") {
            plan.warnings.push(format!(
                "{} has edited this message {} ago. Check that your version includes that edit.",
                one_line(&edit.operator, 200),
                rough(edit.at.elapsed().unwrap_or_default())
            ));
        }
        Ok(())
    }

    /// Names the schedules that get an extra run, because the plan moves their next period to an earlier time.
    async fn warn_of_extra_runs(&self, plan: &mut Plan) -> Result<(), AdminError> {
        let Action::Reschedule(_, delay) = plan.action else {
            return Ok(());
        };
        for schedule in self.schedules().await? {
            let is_planned = plan
                .messages
                .iter()
                .any(|message| schedule.timers.contains(&message.id));
            let due_in = schedule
                .next_run_at
                .and_then(|at| at.duration_since(SystemTime::now()).ok());
            if is_planned && due_in.is_some_and(|due_in| delay < due_in) {
                let name = schedule.name;
                plan.warnings.push(format!(
                    "Schedule `{name}` gets an extra run. Its next period stays as it is."
                ));
            }
        }
        Ok(())
    }

    /// Warns if a replay or a retry will not help: the consumer is paused or has no process, or the same error has made
    /// new dead letters in the last minute.
    async fn warn_of_obstacles(&self, plan: &mut Plan) -> Result<(), AdminError> {
        if !matches!(
            plan.action,
            Action::Replay(_)
                | Action::StartReplay(..)
                | Action::RetryNow(_)
                | Action::DeadLetterNow(_)
        ) {
            return Ok(());
        }
        let processes = self.own_processes().await?;
        let pauses = self.store().pause_entries().await?;
        let names: BTreeSet<_> = plan
            .messages
            .iter()
            .filter_map(|message| message.consumer.clone())
            .collect();
        for name in names {
            match ConsumerHalt::of(&name, &processes, &pauses) {
                Some(ConsumerHalt::Paused) => plan.warnings.push(format!(
                    "Consumer `{name}` is paused. Its messages wait until it is resumed."
                )),
                Some(ConsumerHalt::NoProcess) => plan.warnings.push(format!(
                    "No process runs consumer `{name}`. Its messages wait until one does."
                )),
                None => {}
            }
        }
        let is_second_run =
            |reason: &str| reason == outbox_core::broker::DeadReason::SecondRun.to_string();
        if plan.causes.iter().any(|cause| is_second_run(&cause.reason)) {
            plan.warnings.push("A `second-run` letter has the effect of its payload in addition to that of the first run. If the difference does not matter, discard it instead.".to_owned());
        }
        for cause in plan
            .causes
            .iter()
            .filter(|cause| cause.last_minute > 0 && !is_second_run(&cause.reason))
        {
            plan.warnings.push(format!(
                "Cause {} has made {} in the last minute. If it is not removed, the messages fail again.",
                cause.id,
                counted(cause.last_minute, "dead letter")
            ));
        }
        Ok(())
    }
}

/// Warns if other services have learnt of `count` of the plan's dead letters, and the action cannot change that.
pub(super) fn warn_of_announcements(plan: &mut Plan, count: u64) {
    if count == 0 {
        return;
    }
    let letters = counted(count, "dead letter");
    match plan.action {
        Action::Replay(_) | Action::StartReplay(..) | Action::Edit(..) | Action::EditHeaders(..) => {
            plan.replays_announced = true;
            plan.warnings.push(format!(
                "The consumer has announced {letters}. A saga may have compensated, and a caller keeps the failure as \
                 its reply. A replay does not undo that."
            ));
        }
        Action::Erase(_) => plan.warnings.push(format!(
            "The consumer has announced {letters}. Erasing cannot reach an announcement, which has the message's key, \
             and can have its payload and its error."
        )),
        _ => {}
    }
}

/// A filter for timers also takes the next periods of schedules.
fn warn_of_skipped_periods(plan: &mut Plan) {
    if !matches!(plan.action, Action::Cancel(_)) || plan.schedule().is_some() {
        return;
    }
    let names = plan
        .messages
        .iter()
        .filter_map(|message| message.name.as_deref()?.strip_prefix(SCHEDULE_PREFIX));
    let warning = |name| {
        format!("Schedule `{name}` skips its next period, and continues with the one after it.")
    };
    let warnings = Vec::from_iter(BTreeSet::from_iter(names).into_iter().map(warning));
    plan.warnings.extend(warnings);
}

fn warn_of_askers(plan: &mut Plan) {
    let count = plan
        .messages
        .iter()
        .filter(|message| message.is_request)
        .count() as u64;
    if count > 0 && matches!(plan.action, Action::Cancel(_) | Action::Discard(_)) {
        plan.warnings.push(format!(
            "This can fail {}. The asker then gets the failure `cancelled`, and a restore does not undo that.",
            counted(count, "request")
        ));
    }
}

/// Names the sagas whose steps, outcomes, deadlines or events are among the plan's messages.
fn warn_of_waiting_sagas(plan: &mut Plan) {
    const NAMED: usize = 5;
    let sagas = BTreeSet::from_iter(
        plan.messages
            .iter()
            .filter_map(|message| message.saga.as_deref()),
    );
    if sagas.is_empty() {
        return;
    }
    let names = sagas.iter().take(NAMED).map(|saga| {
        let name = one_line(&format!("{} {}", saga.name, saga.key), 200);
        if saga.service == plan.service {
            return format!("saga {name}");
        }
        format!("saga {name} of service {}", one_line(&saga.service, 64))
    });
    let mut names = Vec::from_iter(names).join(", ");
    if sagas.len() > NAMED {
        names = format!(
            "{names}, and {}",
            counted((sagas.len() - NAMED) as u64, "other saga")
        );
    }
    let consequence = match plan.action {
        Action::Cancel(_) | Action::Discard(_) | Action::Erase(_) | Action::RemoveSubject(_) => {
            " A saga that waits for such a message stays open. Only a step without an outcome gives the saga the failure `cancelled`."
        }
        Action::Reschedule(_, delay) if !delay.is_zero() => {
            " A deadline that comes later than its saga has set it is reported as stalled."
        }
        _ => "",
    };
    plan.warnings
        .push(format!("This concerns {names}.{consequence}"));
}
