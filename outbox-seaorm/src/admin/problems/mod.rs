//! Finds the problems of an overview. This file runs the further queries that some problems need. [`processes`] and
//! [`stages`] derive problems from data that is already read, and run no queries.

mod bottleneck;
mod outage;
mod processes;
#[cfg(feature = "sagas")]
mod sagas;
mod stages;

use std::time::Duration;

use outbox_core::{
    Problem, ProblemKind,
    broker::DeadLetterId,
    error::StoreError,
    internal::{Circumstance, counted},
    periods::Periods,
    store::{Component, HeldFilter, HeldReason, PeriodState, RuntimeStore, Store},
    wire,
};
use tokio::time::timeout;

use self::{processes::Workload, stages::BacklogVisibility};
use super::{
    Admin, Overview,
    sql::{obstacles::explain_silence, retrying::RetryingMessage},
};
use crate::{
    dead_letter::{
        read,
        replay::schedule,
        tolerated::{self, UnexpectedLetters},
    },
    outbox::held,
    queue::blocked,
};

/// The most dead events of the outbox that are read to find the events that block their ordering keys.
const SEARCHED: u32 = 32;
/// The longest time to spend on finding out why a process sends no heartbeat.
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
        let all_processes = &overview.processes;
        let unseen_broker = self.unseen_broker(all_processes);
        for consumer in &mut overview.consumers {
            let visibility = match unseen_broker {
                Some(broker) => {
                    stages::add_reported_backlog(consumer, broker, all_processes);
                    BacklogVisibility::Partial
                }
                None => BacklogVisibility::Complete,
            };
            found.extend(stages::of_consumer(
                consumer,
                all_processes,
                retrying,
                visibility,
            ));
        }
        found.extend(processes::reported(overview));
        found.extend(processes::unknown_targets(
            all_processes,
            &self.store().targets(),
        ));
        found.extend(self.unread_events().await?);
        found.extend(self.late_schedules().await?);
        found.extend(self.stalled_replays(overview).await?);
        #[cfg(feature = "sagas")]
        found.extend(self.stalled_sagas(overview).await?);
        if let Some(silence) = processes::silent(&overview.processes, Workload::of(overview)) {
            let explained = timeout(
                EXPLAIN_TIMEOUT,
                explain_silence(self.store(), silence.latest_process),
            )
            .await;
            let error = explained.ok().and_then(Result::ok).flatten();
            found.push(silence.problem.with_error(error.as_deref()));
        }
        let distinct = found
            .iter()
            .filter(|problem| !repeats_failures(problem, &found));
        self.explain_backlogs(overview, distinct.cloned().collect())
            .await
    }

    /// Reports the consumers' dead letters, and the ordering keys that these dead letters block.
    async fn dead_messages(&self, overview: &Overview) -> Result<Vec<Problem>, StoreError> {
        let mut problems = Vec::new();
        if let Some(count @ 1..) = overview.dead_messages {
            problems.push(self.letters_problem(overview, count).await?);
        }
        for progress in overview
            .consumers
            .iter()
            .flat_map(|consumer| &consumer.progress)
        {
            let consumer = Some(&*progress.name);
            let keys = progress.blocked_keys;
            if keys > 0 {
                let blocked = blocked::list(self.store(), consumer.into(), 100).await?;
                let number = blocked.iter().find_map(|message| message.dead_letter);
                let letter = number.map(DeadLetterId::Consumer);
                problems.push(Problem::blocked_keys(consumer, keys, letter));
            }
        }
        Ok(problems)
    }

    /// Reports the `count` dead letters of the consumers. They are a notice if their consumers tolerate all of them.
    /// Otherwise the problem has only the others.
    async fn letters_problem(
        &self,
        overview: &Overview,
        count: u64,
    ) -> Result<Problem, StoreError> {
        let tolerant = overview
            .consumers
            .iter()
            .filter(|consumer| consumer.tolerates_failures());
        let tolerant = Vec::from_iter(tolerant.map(|consumer| consumer.name.as_str()));
        let mut unexpected = None;
        if !tolerant.is_empty() {
            unexpected = tolerated::unexpected(self.store(), &tolerant).await?;
        }
        let is_tolerated = !tolerant.is_empty() && unexpected.is_none();
        let (count, latest) = match unexpected {
            Some(UnexpectedLetters { count, latest }) => {
                (count, read::get(self.store(), latest).await?)
            }
            None => {
                let latest = read::latest(self.store(), 1).await?.pop();
                (count, latest.map(|(_, letter)| letter))
            }
        };
        let is_announced = latest
            .as_ref()
            .is_some_and(|letter| letter.message.headers.get(wire::ANNOUNCEMENT).is_some());
        Ok(dead_letters(count, "message", "handled")
            .with_error(latest.as_ref().map(|letter| &*letter.error))
            .with_circumstance(is_announced.then_some(Circumstance::AnnouncedLetter))
            .notice_if(is_tolerated))
    }

    /// Reports the events that the relay retries or has given up, and the ordering keys that dead events block.
    async fn held_events(&self, overview: &Overview) -> Result<Vec<Problem>, StoreError> {
        let targets = || overview.targets.iter();
        let count = |reason| {
            targets()
                .map(|target| target.backlog.held(reason))
                .sum::<u64>()
        };
        let filter = |reason, limit| HeldFilter {
            reasons: vec![reason],
            limit,
            max_bytes: 1 << 20,
            after_id: None,
        };
        let mut problems = Vec::new();
        if count(HeldReason::Retrying) > 0 {
            let mut rows = held::held(self.store(), &filter(HeldReason::Retrying, 1)).await?;
            // A replayed event is also retrying, but has no failed attempts yet. Such an event is not reported.
            if let Some(held) = rows.pop()
                && held.attempts > 0
            {
                let subject = held.row.subject;
                let age = held.held_at.elapsed().unwrap_or_default();
                let summary = format!("the relay retries events, such as one for `{subject}`");
                let problem = Problem::new(ProblemKind::Retrying, summary)
                    .with_error(held.last_error.as_deref())
                    .lasting(age)
                    .of(Component::Relay(held.target))
                    .notice_if(age < Periods::current().failing);
                problems.push(problem);
            }
        }
        if let total @ 1.. = count(HeldReason::Dead) {
            let rows = held::held(self.store(), &filter(HeldReason::Dead, 1)).await?;
            let error = rows.first().and_then(|row| row.last_error.as_deref());
            problems.push(dead_letters(total, "event", "published").with_error(error));
            if count(HeldReason::Blocked) > 0 {
                let ids = held::dead_blockers(self.store(), SEARCHED).await?;
                if let Some(first) = ids.first() {
                    let letter = Some(DeadLetterId::Outbox(*first));
                    problems.push(Problem::blocked_keys(None, ids.len() as u64, letter));
                }
            }
        }
        Ok(problems)
    }

    /// Reports consumers that fetch none of their replayed dead letters, although the replays are overdue. Such a
    /// consumer can look healthy otherwise, because it handles its new messages, or has none.
    async fn stalled_replays(&self, overview: &Overview) -> Result<Vec<Problem>, StoreError> {
        let mut problems = Vec::new();
        for (name, overdue) in schedule::unattended(self.store()).await? {
            let consumer = overview.consumer(&name);
            let is_paused = consumer.is_some_and(|consumer| consumer.paused.is_some());
            if overdue <= Periods::current().late || is_paused {
                continue;
            }
            let problem = if consumer.is_some_and(|consumer| consumer.processes > 0) {
                let summary =
                    format!("consumer `{name}` has replays that are due, and takes none of them");
                Problem::new(ProblemKind::Stalled, summary).about("replays")
            } else {
                let summary =
                    format!("no process runs consumer `{name}`, which has replays that are due");
                Problem::new(ProblemKind::NoProcess, summary)
            };
            problems.push(problem.of_consumer(&name).lasting(overdue));
        }
        Ok(problems)
    }

    /// Reports schedules for whose next period no process has set a timer, so that their events have stopped. No
    /// backlog shows this problem: the relay of another service can have published the last event, and then nothing
    /// waits.
    async fn late_schedules(&self) -> Result<Vec<Problem>, StoreError> {
        let mut schedules = self.store().schedules().await?;
        schedules.retain(|schedule| schedule.state == PeriodState::Set);
        if schedules.is_empty() {
            return Ok(Vec::new());
        }
        let now = self.store().current_time().await?;
        let late = schedules.iter().filter_map(|schedule| {
            let name = &schedule.name;
            let age = now.duration_since(schedule.period).ok()?;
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

/// Returns whether `problem` reports retries whose error `all` already reports as that of failing handlers.
fn repeats_failures(problem: &Problem, all: &[Problem]) -> bool {
    let is_cause = |other: &Problem| {
        other.kind() == ProblemKind::HandlersFailing
            && !other.is_notice()
            && other.component() == problem.component()
            && other.error() == problem.error()
    };
    problem.kind() == ProblemKind::Retrying && all.iter().any(is_cause)
}
