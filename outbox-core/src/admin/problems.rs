//! The rules by which an overview finds problems.

use std::time::{Duration, SystemTime};

use super::{
    handle::{Admin, current},
    overview::{ConsumerOverview, Overview},
};
use crate::{
    broker::{Broker, DeadLetter, DeadLetterBroker, DeadLetterId, SubscribingBroker},
    error::StoreError,
    expiry,
    problem::{Problem, Trend},
    store::{
        AdminStore, AuditEntry, Component, HeldFilter, HeldReason, HeldRow, OrderedStore, Process,
        RetryingMessage, RunningMessage, Sample,
    },
    telemetry::one_line,
};

/// A message that has waited longer than this is a problem.
const LATE: Duration = Duration::from_secs(60);
/// The same for a message in a backlog that does not shrink.
const FALLING_BEHIND: Duration = Duration::from_secs(20);
/// A consumer fails on every message if so many have failed, and it has handled none since.
const MANY: usize = 5;
/// How many dead letters are read for this rule, and how old they may be.
const LATEST: usize = 32;
const RECENT: Duration = Duration::from_secs(600);
/// A message is reported after so many failures, or if its failures and its next delay take so long together.
const STUCK_FAILURES: u32 = 3;
const STUCK_TIME: Duration = Duration::from_secs(45);
/// A process sends a heartbeat every 20 seconds. It is reported so long after its last one.
const SILENT: Duration = Duration::from_secs(28);
/// A consumer whose handlers run is reported after so long without a handled message.
const STALLED: Duration = Duration::from_secs(10);
/// So many processes that have not stopped gracefully are a crash loop.
const CRASHES: usize = 3;

impl<S: AdminStore + OrderedStore, B: Broker> Admin<S, B> {
    pub(super) async fn find_problems(
        &self,
        overview: &mut Overview,
        retrying: &[RetryingMessage],
    ) -> Result<(), StoreError> {
        let mut latest = Vec::new();
        if let Some(count) = overview.dead_messages.filter(|count| *count > 0) {
            latest = self
                .broker
                .latest_dead_letters(LATEST)
                .await
                .unwrap_or_default();
            latest.sort_by_key(|(_, letter)| letter.dead_at);
            let error = latest
                .last()
                .map(|(_, letter)| one_line(&letter.error, 1000));
            overview
                .problems
                .push(Problem::DeadMessages { count, error });
        }
        let mut found = self.problems_of_outboxes(overview).await?;
        let progress = overview
            .consumers
            .iter()
            .filter_map(|it| it.progress.as_ref());
        if progress.clone().any(|it| it.window.is_some()) {
            for last in self.store().expiries().await? {
                found.extend(expiry::expired(
                    &last,
                    progress.clone().find(|it| it.name == last.consumer),
                ));
            }
        }
        for consumer in &overview.consumers {
            let retrying: Vec<_> = retrying
                .iter()
                .filter(|it| it.consumer == consumer.name)
                .collect();
            let dead = latest
                .iter()
                .map(|(_, letter)| letter)
                .filter(|it| it.consumer == consumer.name);
            let dead: Vec<_> = dead.collect();
            if let Some(pause) = &consumer.paused {
                let error = retrying.first().and_then(|it| it.error.as_ref());
                let recent = dead
                    .last()
                    .filter(|it| is_recent(it.dead_at))
                    .map(|it| &it.error);
                found.extend(paused(pause, error.or(recent)));
            } else if consumer.processes > 0 {
                found.extend(self.failures(consumer, overview, &retrying, &dead).await?);
            }
            found.extend(self.stall(consumer, &overview.processes).await?);
            found.extend(self.blocked_keys(consumer).await);
            found.extend(problems_of_backlog(consumer, &overview.processes));
        }
        found.extend(problems_of_processes(
            &overview.processes,
            &self.store().targets(),
        ));
        if overview.dead_messages.is_some() {
            found.extend(self.renamed_subject(&overview.processes).await);
        }
        if let Some(process) = silent_process(&overview.processes) {
            let error = self.store().explain_silence(process.id).await;
            found.push(Problem::ProcessSilent {
                host: one_line(&process.description.host, 255),
                error: error.ok().flatten().map(|error| one_line(&error, 1000)),
                since: SystemTime::now().checked_sub(process.heartbeat_age),
            });
        }
        overview.problems.extend(found);
        remove_consequences(&mut overview.problems);
        Ok(())
    }

    async fn problems_of_outboxes(&self, overview: &Overview) -> Result<Vec<Problem>, StoreError> {
        let mut problems = Vec::new();
        for (place, it) in overview.targets.iter().enumerate() {
            let (target, since) = (it.name.clone(), late(it.backlog.oldest_age, LATE));
            // Another target can be one that the service no longer uses.
            let is_used = place == 0 || it.backlog.oldest_age.is_some();
            problems.extend(match &it.paused {
                Some(pause) => paused(pause, None),
                None if it.backlog.relay.is_none() => {
                    is_used.then_some(Problem::NoRelay { target, since })
                }
                None => since
                    .is_some()
                    .then_some(Problem::OutboxLag { target, since }),
            });
        }
        let held = |reason| -> u64 {
            overview
                .targets
                .iter()
                .map(|it| it.backlog.held(reason))
                .sum()
        };
        if held(HeldReason::Retrying) > 0 {
            problems.extend(
                self.first_held_rows(HeldReason::Retrying, 1)
                    .await?
                    .pop()
                    .map(|row| Problem::EventsRefused {
                        subject: one_line(&row.row.subject, 200),
                        error: one_line(row.last_error.as_deref().unwrap_or_default(), 1000),
                        since: Some(row.held_at),
                        target: row.target,
                    }),
            );
        }
        let count = held(HeldReason::Dead);
        if count > 0 {
            let mut rows = self
                .first_held_rows(HeldReason::Dead, LATEST as u32)
                .await?;
            let error = rows
                .first()
                .and_then(|row| row.last_error.as_deref())
                .map(|error| one_line(error, 1000));
            problems.push(Problem::DeadEvents { count, error });
            rows.retain(|row| {
                row.blocks_key && row.row.key.is_some() && held(HeldReason::Blocked) > 0
            });
            problems.extend(rows.first().map(|row| Problem::KeysBlocked {
                consumer: None,
                count: rows.len() as u64,
                dead_letter: Some(DeadLetterId::Outbox(row.id)),
            }));
        }
        Ok(problems)
    }

    /// Those that block their keys come first.
    async fn first_held_rows(
        &self,
        reason: HeldReason,
        limit: u32,
    ) -> Result<Vec<HeldRow>, StoreError> {
        let filter = HeldFilter {
            reasons: vec![reason],
            limit,
            max_bytes: 1 << 20,
            after_id: None,
        };
        self.store().held(&filter).await
    }

    /// `retrying` begins with the latest failure, and `dead` ends with it.
    async fn failures(
        &self,
        consumer: &ConsumerOverview,
        overview: &Overview,
        retrying: &[&RetryingMessage],
        dead: &[&DeadLetter],
    ) -> Result<Option<Problem>, StoreError> {
        let processes = &overview.processes;
        let (name, now) = (&consumer.name, SystemTime::now());
        let error = retrying
            .iter()
            .find_map(|it| it.error.as_ref())
            .or(dead.last().map(|it| &it.error));
        let error = one_line(error.map_or("", |error| error), 1000);
        let began = |message: &RetryingMessage| now.checked_sub(message.failing_for).unwrap_or(now);
        let failing = retrying
            .iter()
            .filter(|it| it.attempts + it.waits > 0)
            .map(|it| began(it));
        let mut times: Vec<_> = failing
            .chain(dead.iter().map(|it| it.dead_at).filter(|at| is_recent(*at)))
            .collect();
        if times.len() >= MANY {
            // Failures before the last success, deploy or resume say nothing of the present.
            let handled = self
                .store()
                .last_handled(name)
                .await?
                .and_then(|ago| now.checked_sub(ago));
            let subject = Component::Consumer(name.clone()).to_string();
            let mut entries = self.store().audit_log(i64::MAX, 100).await?.into_iter();
            let resumed = entries
                .find(|it| it.action == "resume" && it.subject == subject)
                .map(|it| it.at);
            let deployed = processes
                .iter()
                .rfind(|it| it.consumer(name).is_some())
                .map(|it| it.started_at);
            times.retain(|at| Some(*at) > handled.max(resumed).max(deployed));
            if times.len() >= MANY {
                let since = times.into_iter().min();
                // The failures can have begun before those that were read.
                let has_older = overview.dead_messages > Some(dead.len() as u64);
                let since = if dead.len() < MANY || !has_older {
                    since
                } else {
                    handled.max(deployed).or(since)
                };
                return Ok(Some(Problem::ConsumerFailing {
                    consumer: name.clone(),
                    error,
                    since,
                }));
            }
        }
        let stuck = retrying.iter().filter(|it| {
            it.attempts + it.waits >= STUCK_FAILURES
                || it.failing_for + it.due_in.unwrap_or_default() >= STUCK_TIME
        });
        let since = stuck.clone().map(|it| began(it)).min();
        Ok(since.is_some().then(|| Problem::MessagesRetrying {
            consumer: name.clone(),
            count: stuck.count() as u64,
            error,
            since,
        }))
    }

    /// Handlers that hang, while several messages wait. One slow handler alone is normal.
    async fn stall(
        &self,
        consumer: &ConsumerOverview,
        processes: &[Process],
    ) -> Result<Option<Problem>, StoreError> {
        let count = consumer
            .progress
            .as_ref()
            .map_or(0, |it| it.pending + it.ack_pending);
        let live = processes.iter().filter(|process| process.is_live());
        let calls = live.flat_map(|process| &process.status.running);
        let oldest = calls
            .filter(|call| call.consumer == consumer.name)
            .min_by_key(|call| call.since);
        let is_long =
            |call: &&RunningMessage| call.since.elapsed().is_ok_and(|time| time > STALLED);
        let Some(call) = oldest.filter(is_long).filter(|_| count >= MANY as u64) else {
            return Ok(None);
        };
        let handled = self.store().last_handled(&consumer.name).await?;
        Ok(handled
            .is_none_or(|ago| ago > STALLED)
            .then(|| Problem::HandlerSlow {
                consumer: consumer.name.clone(),
                message_id: call.message_id,
                since: Some(call.since),
            }))
    }

    async fn blocked_keys(&self, consumer: &ConsumerOverview) -> Option<Problem> {
        let count = consumer
            .progress
            .as_ref()
            .map(|it| it.blocked_keys)
            .filter(|count| *count > 0)?;
        let blocked = self
            .broker
            .blocked(Some(&consumer.name), 100)
            .await
            .unwrap_or_default();
        Some(Problem::KeysBlocked {
            consumer: Some(consumer.name.clone()),
            count,
            dead_letter: blocked
                .iter()
                .find_map(|it| it.dead_letter)
                .map(DeadLetterId::Consumer),
        })
    }
}

fn is_recent(at: SystemTime) -> bool {
    at.elapsed().unwrap_or_default() < RECENT
}

fn late(age: Option<Duration>, limit: Duration) -> Option<SystemTime> {
    SystemTime::now().checked_sub(age.filter(|age| *age > limit)?)
}

fn paused(entry: &AuditEntry, error: Option<&String>) -> Option<Problem> {
    Some(Problem::Paused {
        component: Component::parse(&entry.subject)?,
        by: one_line(&entry.operator_and_reason(), 1000),
        error: error.map(|error| one_line(error, 1000)),
        since: Some(entry.at),
    })
}

fn problems_of_backlog(consumer: &ConsumerOverview, processes: &[Process]) -> Vec<Problem> {
    let Some(progress) = &consumer.progress else {
        return Vec::new();
    };
    let (name, count) = (
        consumer.name.clone(),
        progress.pending + progress.ack_pending,
    );
    let peak = recent_peak(&name, processes).filter(|_| progress.pending >= MANY as u64);
    let trend = peak.and_then(|peak| trend(count, peak));
    let falls_behind = peak.is_some() && trend != Some(Trend::Shrinking) && consumer.retrying == 0;
    let limit = if falls_behind { FALLING_BEHIND } else { LATE };
    let (since, is_paused) = (late(progress.oldest, limit), consumer.paused.is_some());
    let waits = if consumer.processes == 0 && count > 0 {
        let last = processes
            .iter()
            .rposition(|it| it.consumer(&name).is_some());
        let (earlier, later) = processes.split_at(last.map_or(0, |last| last + 1));
        Some(Problem::ConsumerInactive {
            consumer: name,
            count: Some(count),
            looks_removed: earlier.last().is_none_or(|it| it.stopped)
                && later.iter().any(Process::is_live),
            since,
        })
    } else {
        (since.is_some() && !is_paused).then_some(Problem::ConsumerLag {
            consumer: name,
            count,
            trend,
            since,
        })
    };
    let expiring = expiry::expiring(progress, is_paused, consumer.processes > 0);
    waits.into_iter().chain(expiring).collect()
}

fn trend(count: u64, peak: u64) -> Option<Trend> {
    let shrinks = count < peak - peak / 10;
    (count > peak)
        .then_some(Trend::Growing)
        .or(shrinks.then_some(Trend::Shrinking))
}

/// The largest backlog of a consumer in this minute and the one before.
fn recent_peak(consumer: &str, processes: &[Process]) -> Option<u64> {
    let samples = processes.iter().flat_map(|it| &it.status.samples);
    let recent = samples.filter(|it| it.minute + 1 >= Sample::current_minute());
    let own = recent.filter(|it| it.consumer.as_deref() == Some(consumer));
    own.map(|sample| sample.pending).max()
}

/// The problems that only the processes can see, and targets that they have and the store lacks.
fn problems_of_processes(processes: &[Process], targets: &[String]) -> Vec<Problem> {
    let mut problems = Vec::new();
    for process in processes.iter().filter(|process| process.is_live()) {
        for mut problem in process.status.problems.iter().cloned() {
            match &mut problem {
                // These can concern only one host.
                Problem::RelayError { error, .. } | Problem::ConsumerError { error, .. } => {
                    *error = format!("{error} ({})", one_line(&process.description.host, 255));
                }
                Problem::Unknown { .. }
                | Problem::BrokerConflict { .. }
                | Problem::ConsumerFailing { .. }
                | Problem::MessageIsolated { .. }
                | Problem::SubjectUnavailable { .. }
                | Problem::HandlerSlow { .. }
                | Problem::Settings { .. } => {}
                _ => continue,
            }
            problems.push(problem);
        }
    }
    let crashed = processes
        .iter()
        .filter(|it| !it.stopped && (SILENT..RECENT).contains(&it.heartbeat_age));
    let count = crashed.count();
    problems.extend((count >= CRASHES).then_some(Problem::ProcessesCrashing {
        count: count as u64,
    }));
    let described = current(processes).flat_map(|process| &process.description.targets);
    problems.extend(
        described
            .filter(|it| !targets.contains(&it.name))
            .map(|target| Problem::Unknown {
                what: format!("target `{}`", target.name),
                error: "the service has this target, and the store of this tool does not"
                    .to_owned(),
            }),
    );
    problems
}

/// The latest process that is silent, unless others have taken its work.
fn silent_process(processes: &[Process]) -> Option<&Process> {
    let running = processes.iter().filter(|process| !process.stopped);
    let (silent, heard): (Vec<_>, Vec<_>) = running.partition(|it| it.heartbeat_age > SILENT);
    let has_relay = |process: &Process| process.description.targets.iter().any(|it| it.relay);
    let is_missed = |process: &&Process| {
        let mut consumers = process.description.consumers.iter();
        let is_run = |name| heard.iter().any(|other| other.consumer(name).is_some());
        has_relay(process) && !heard.iter().any(|other| has_relay(other))
            || !consumers.all(|it| is_run(&it.name))
    };
    silent
        .into_iter()
        .filter(|it| it.heartbeat_age < RECENT)
        .rfind(is_missed)
}

/// Removes repetitions, and problems that another problem explains or that a pause has ended.
fn remove_consequences(problems: &mut Vec<Problem>) {
    use Problem as P;
    let all = std::mem::take(problems);
    for problem in &all {
        let component = problem.component();
        let mut others = all
            .iter()
            .filter(|other| *other != problem && other.component() == component);
        let is_explained = match problem {
            P::ConsumerLag { .. } => others
                .any(|it| !matches!(it, P::MessagesExpired { .. } | P::MessagesExpiring { .. })),
            P::OutboxLag { .. } => {
                others.next().is_some()
                    || all
                        .iter()
                        .any(|it| matches!(it, P::KeysBlocked { consumer: None, .. }))
            }
            P::MessagesRetrying { .. } => others.any(|it| matches!(it, P::ConsumerFailing { .. })),
            P::ConsumerFailing { .. } => others.any(|it| matches!(it, P::Paused { .. })),
            _ => false,
        };
        if !is_explained
            && problems
                .iter()
                .all(|kept| kept.identity() != problem.identity())
        {
            problems.push(problem.clone());
        }
    }
}
