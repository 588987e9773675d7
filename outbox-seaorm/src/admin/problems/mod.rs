//! The problems of an overview. This file reads what the overview itself lacks. The others have the rules, as pure functions.

mod processes;
mod stages;

use std::time::Duration;

use outbox_core::{
    Problem, ProblemKind,
    broker::DeadLetterId,
    error::StoreError,
    internal::counted,
    periods::Periods,
    store::{Component, HeldFilter, HeldReason, PeriodState, RuntimeStore, Store},
};
use tokio::time::timeout;

use super::{
    Admin, Overview,
    sql::{obstacles::explain_silence, retrying::RetryingMessage},
};
use crate::{
    dead_letter::{read, replay::schedule},
    outbox::held,
    queue::blocked,
};

/// How many dead letters are searched for one that blocks its key.
const SEARCHED: u32 = 32;
const EXPLAIN_TIMEOUT: Duration = Duration::from_secs(3);

impl Admin {
    pub(super) async fn find_problems(
        &self,
        overview: &mut Overview,
        retrying: &[RetryingMessage],
    ) -> Result<Vec<Problem>, StoreError> {
        let mut found = self.dead_messages(overview).await?;
        found.extend(self.held_events(overview).await?);
        for target in &overview.targets {
            found.extend(stages::of_outbox(target, &overview.processes));
        }
        let (all, unseen) = (&overview.processes, self.unseen_broker(&overview.processes));
        for consumer in &mut overview.consumers {
            if let Some(broker) = unseen {
                stages::add_reported_backlog(consumer, broker, all);
            }
            let is_counted = unseen.is_none();
            found.extend(stages::of_consumer(consumer, all, retrying, is_counted));
        }
        found.extend(processes::reported(overview));
        found.extend(processes::unknown_targets(all, &self.store().targets()));
        found.extend(self.late_schedules().await?);
        found.extend(self.stalled_replays(overview).await?);
        if let Some((id, silence)) = processes::silent(&overview.processes) {
            let explained = timeout(EXPLAIN_TIMEOUT, explain_silence(self.store(), id)).await;
            let error = explained.ok().and_then(Result::ok).flatten();
            found.push(silence.with_error(error.as_deref()));
        }
        Ok(found)
    }

    async fn dead_messages(&self, overview: &Overview) -> Result<Vec<Problem>, StoreError> {
        let mut problems = Vec::new();
        if let Some(count @ 1..) = overview.dead_messages {
            let latest = read::latest(self.store(), 1).await?.pop();
            let error = latest.as_ref().map(|(_, letter)| &*letter.error);
            problems.push(dead_letters(count, "message", "handled").with_error(error));
        }
        for progress in overview.consumers.iter().flat_map(|it| &it.progress) {
            let (consumer, keys) = (Some(&*progress.name), progress.blocked_keys);
            if keys > 0 {
                let blocked = blocked::list(self.store(), consumer, 100).await?;
                let number = blocked.iter().find_map(|it| it.dead_letter);
                let letter = number.map(DeadLetterId::Consumer);
                problems.push(Problem::blocked_keys(consumer, keys, letter));
            }
        }
        Ok(problems)
    }

    async fn held_events(&self, overview: &Overview) -> Result<Vec<Problem>, StoreError> {
        let targets = || overview.targets.iter();
        let count = |reason| targets().map(|it| it.backlog.held(reason)).sum::<u64>();
        let filter = |reason, limit| HeldFilter {
            reasons: vec![reason],
            limit,
            max_bytes: 1 << 20,
            after_id: None,
        };
        let mut problems = Vec::new();
        if count(HeldReason::Retrying) > 0 {
            let mut rows = held::held(self.store(), &filter(HeldReason::Retrying, 1)).await?;
            // A replay has no attempts.
            problems.extend(rows.pop().filter(|row| row.attempts > 0).map(|row| {
                let (subject, age) = (row.row.subject, row.held_at.elapsed().unwrap_or_default());
                let summary = format!("the relay retries events, such as one for `{subject}`");
                Problem::new(ProblemKind::Retrying, summary)
                    .with_error(row.last_error.as_deref())
                    .lasting(age)
                    .of(Component::Relay(row.target))
                    .notice_if(age < Periods::current().failing)
            }));
        }
        if let total @ 1.. = count(HeldReason::Dead) {
            // Rows that block their keys come first.
            let mut rows = held::held(self.store(), &filter(HeldReason::Dead, SEARCHED)).await?;
            let error = rows.first().and_then(|row| row.last_error.as_deref());
            problems.push(dead_letters(total, "event", "published").with_error(error));
            rows.retain(|row| row.blocks_key && row.row.key.is_some());
            let letter = rows.first().map(|row| DeadLetterId::Outbox(row.id));
            if letter.is_some() && count(HeldReason::Blocked) > 0 {
                problems.push(Problem::blocked_keys(None, rows.len() as u64, letter));
            }
        }
        Ok(problems)
    }

    /// A consumer that handles its new messages looks healthy, even if it takes none of its replays.
    async fn stalled_replays(&self, overview: &Overview) -> Result<Vec<Problem>, StoreError> {
        let is_running = |name: &str| {
            let consumer = overview.consumer(name);
            consumer.is_some_and(|it| it.processes > 0 && it.paused.is_none())
        };
        let mut stalled = schedule::unattended(self.store()).await?;
        stalled.retain(|(name, overdue)| *overdue > Periods::current().late && is_running(name));
        let problems = stalled.iter().map(|(name, overdue)| {
            let summary =
                format!("consumer `{name}` has replays that are due, and takes none of them");
            let problem = Problem::new(ProblemKind::Stalled, summary).of_consumer(name);
            problem.about("replays").lasting(*overdue)
        });
        Ok(problems.collect())
    }

    /// The relay of another service can have published the last period, so no backlog shows this.
    async fn late_schedules(&self) -> Result<Vec<Problem>, StoreError> {
        let mut schedules = self.store().schedules().await?;
        schedules.retain(|schedule| schedule.state == PeriodState::Set);
        if schedules.is_empty() {
            return Ok(Vec::new());
        }
        let now = self.store().current_time().await?;
        let late = schedules.iter().filter_map(|it| {
            let (name, age) = (&it.name, now.duration_since(it.period).ok()?);
            let summary = format!("no process has set the next period of schedule `{name}`");
            let problem = Problem::new(ProblemKind::NoProcess, summary).about(name);
            (age > Periods::current().late).then(|| problem.lasting(age))
        });
        Ok(late.collect())
    }
}

fn dead_letters(count: u64, noun: &str, verb: &str) -> Problem {
    let summary = format!("{} could not be {verb}", counted(count, noun));
    let problem = Problem::new(ProblemKind::DeadLetters, summary);
    problem.about(noun).with_count(count)
}
