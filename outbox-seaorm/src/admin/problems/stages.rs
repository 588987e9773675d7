//! Derives problems from the backlog of each outbox and consumer: no process works on the backlog, or the backlog does
//! not shrink.

use std::time::Duration;

use outbox_core::{
    FailureScope, Problem, ProblemKind,
    broker::{BrokerInfo, ConsumerProgress},
    internal::{
        Circumstance, expiry, one_line,
        retries::{self, Retried},
        stage::{Flow, MINUTES, Stage},
        subjects,
    },
    periods::Periods,
    store::{Backlog, Component, ConsumerDescription, Process, RunningMessage, Sample},
    subject::overlaps,
};

use super::processes::sends_heartbeats;
use crate::admin::{AuditEntry, ConsumerOverview, TargetOverview, sql::retrying::RetryingMessage};

/// After this time, a pause with waiting messages needs a person, because the pause may have been forgotten.
const LONG_PAUSE: Duration = Duration::from_hours(1);
/// The size below which a running consumer's queue in the database counts as nearly empty. Such a queue has room for
/// more messages from RabbitMQ or Kafka, so no backlog is assumed to be left in that broker.
const NEARLY_EMPTY: u64 = 1000;
/// A backlog consists of retries if it has at least this many retrying messages per new message.
const RETRIES_PER_NEW_MESSAGE: u64 = 10;

/// The part of a consumer's backlog that this tool can count.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BacklogVisibility {
    Complete,
    /// More messages can wait in RabbitMQ or Kafka, to which this tool has no connection.
    Partial,
}

/// Returns the problem of an outbox whose relay is paused, has no process, is stalled, or falls behind.
pub(super) fn of_outbox(target: &TargetOverview, processes: &[Process]) -> Option<Problem> {
    let component = Component::Relay(target.name.clone());
    let backlog = &target.backlog;
    if let Some(pause) = &target.paused {
        return Some(paused(component, pause, backlog.waiting()));
    }
    let relays = processes.iter().filter(|process| {
        process
            .description
            .targets
            .iter()
            .any(|described| described.relay && described.name == target.name)
    });
    // The age of the oldest event cannot prove a stall: an event of a long transaction is already old when it commits.
    // The processes watch the outbox continuously, so their reports decide. Only if no process sends heartbeats does
    // the leader's rate decide.
    let is_still = if processes.iter().any(sends_heartbeats) {
        reported_problem(processes, ProblemKind::Stalled, &component).is_some()
    } else {
        backlog
            .relay
            .as_ref()
            .is_none_or(|leader| leader.per_minute == 0)
    };
    let flow = match unattended(relays) {
        Some(flow) if backlog.relay.is_none() => flow,
        _ if is_still => Flow::Still,
        _ => Flow::Moving,
    };
    let mut peaks = peaks(processes, None);
    // A backlog is counted only up to `COUNT_LIMIT`, so a peak at that limit can be of any size. `u64::MAX` tells
    // `Stage::problem` that the backlog was too large to count.
    for peak in peaks
        .iter_mut()
        .filter(|peak| **peak >= Backlog::COUNT_LIMIT)
    {
        *peak = u64::MAX;
    }
    Stage::new(component, backlog.waiting(), backlog.oldest_age?).problem(flow, &peaks)
}

/// Returns the problems of a consumer's subjects, retries and backlog. `retrying` has the newest failure first.
pub(super) fn of_consumer(
    consumer: &ConsumerOverview,
    processes: &[Process],
    retrying: &[RetryingMessage],
    visibility: BacklogVisibility,
) -> Vec<Problem> {
    let progress = consumer.progress.clone().unwrap_or_default();
    let name = &consumer.name;
    let count = progress.pending + progress.ack_pending;
    let component = Component::Consumer(name.clone());
    let retrying = retrying.iter().filter(|message| message.consumer == *name);
    let error = retrying
        .clone()
        .find_map(|message| message.error.as_deref());

    let mut problems = Vec::from_iter(expiry::expiring(&progress));
    problems.extend(unhandled_subjects(consumer, &progress, processes));
    if let Some(pause) = &consumer.paused {
        problems.push(paused(component, pause, count).with_error(error));
        return problems;
    }
    if let Some(to) = successor(&progress, processes) {
        problems.push(subjects::replaced(&progress, to));
        return problems;
    }
    let scope = shared_key(retrying.clone());
    let retried = retrying.map(|message| Retried {
        failures: message.attempts,
        age: message.failing_for,
        delay: message.due_in.unwrap_or_default(),
    });
    let mut retries = retries::problem(name, retried, error);
    if consumer.tolerates_failures() {
        retries = retries.map(|problem| problem.notice_if(true));
    }
    problems.extend(retries.map(|problem| problem.with_scope(scope)));

    let Some(flow) = consumer_flow(consumer, &progress, processes) else {
        return problems;
    };
    // RabbitMQ and Kafka do not report the age of a message. The age is then estimated from the consumer's state, or
    // taken from a process that has reported that nobody runs the consumer.
    let is_watched = processes.iter().any(sends_heartbeats);
    let oldest = progress.oldest.or_else(|| match flow {
        Flow::Unattended(time) if !is_watched => Some(time),
        Flow::Still => Some(Periods::current().late),
        _ => reported_problem(processes, ProblemKind::NoProcess, &component)?
            .since()?
            .elapsed()
            .ok(),
    });
    // Messages can wait in RabbitMQ or Kafka without being counted, if this `Admin` has no connection to that broker
    // and no process reports its backlog. A count of zero then means "unknown".
    let is_count_known = visibility == BacklogVisibility::Complete || is_watched || count > 0;
    let stage = Stage::new(
        component,
        is_count_known.then_some(count),
        oldest.unwrap_or_default(),
    );
    let backlog = stage.problem(flow, &peaks(processes, Some(name)));
    let is_refused = consumer
        .description
        .as_ref()
        .is_some_and(refuses_shared_transactions);
    let circumstance = is_refused.then_some(Circumstance::NoSharedTransactions);
    problems.extend(backlog.map(|problem| problem.with_circumstance(circumstance)));
    problems
}

/// Returns a running partner of a consumer without a process, if each of the consumer's subjects has one.
fn successor<'a>(progress: &'a ConsumerProgress, processes: &[Process]) -> Option<&'a str> {
    let taken = |name: &str| {
        let running = processes.iter().filter(|process| sends_heartbeats(process));
        Vec::from_iter(
            running
                .filter_map(|process| process.consumer(name))
                .flat_map(|described| described.subjects.clone()),
        )
    };
    let partner = |subject: &String| {
        let mut partners = progress
            .shared
            .iter()
            .filter(|(shared, _)| shared == subject)
            .map(|(_, partner)| partner);
        partners.find(|partner| taken(partner).iter().any(|own| overlaps(own, subject)))
    };
    let partners: Option<Vec<_>> = progress.subjects.iter().map(partner).collect();
    partners?
        .first()
        .map(|partner| partner.as_str())
        .filter(|_| taken(&progress.name).is_empty())
}

fn refuses_shared_transactions(consumer: &ConsumerDescription) -> bool {
    consumer.without_inbox
        || consumer.global_concurrency.is_some()
        || consumer.concurrency_per_key.is_some()
        || consumer.concurrency_per_tenant.is_some()
        || consumer
            .handlers
            .iter()
            .any(|handler| handler.saga.is_some())
}

/// Returns the ordering key of the retrying messages, if there are several messages and all have that key.
fn shared_key<'a>(retrying: impl Iterator<Item = &'a RetryingMessage>) -> Option<FailureScope> {
    let keys: Vec<_> = retrying.map(|message| message.key.as_deref()).collect();
    let key = (*keys.first()?)?;
    let is_shared = keys.len() > 1 && keys.iter().all(|other| *other == Some(key));
    is_shared.then(|| FailureScope::Key(one_line(key, 200)))
}

/// Reports the subscribed subjects for which no live process of the consumer has a handler.
///
/// In an ordered consumer, each message of such a subject blocks its key, so a person must act. Otherwise the problem
/// is a notice.
fn unhandled_subjects(
    consumer: &ConsumerOverview,
    progress: &ConsumerProgress,
    processes: &[Process],
) -> Vec<Problem> {
    let name = &consumer.name;
    let handled: Vec<_> = processes
        .iter()
        .filter(|process| process.is_live())
        .filter_map(|process| process.consumer(name))
        .flat_map(|described| &described.subjects)
        .collect();
    // Without a live process, every subject would look unhandled.
    if handled.is_empty() {
        return Vec::new();
    }
    let unhandled = subjects::unhandled(progress, &handled).into_iter();
    unhandled
        .map(
            |subject| match progress.shared.iter().find(|(shared, _)| shared == subject) {
                Some((_, partner)) => subjects::moved(name, subject, partner),
                None => subjects::problem(name, subject).notice_if(!is_ordered(consumer)),
            },
        )
        .collect()
}

fn is_ordered(consumer: &ConsumerOverview) -> bool {
    let description = consumer.description.as_ref();
    description.is_some_and(|description| description.ordered)
}

/// Returns whether the consumer makes progress, stands still, or has no process. Returns `None` if the messages wait
/// for a retry or behind a blocked key, because these waits are reported as separate problems. Also returns `None` if
/// all messages are long jobs that run.
fn consumer_flow(
    consumer: &ConsumerOverview,
    progress: &ConsumerProgress,
    processes: &[Process],
) -> Option<Flow> {
    let name = &consumer.name;
    let own_processes = processes
        .iter()
        .filter(|process| process.consumer(name).is_some());
    let is_idle = own_processes
        .clone()
        .filter(|process| sends_heartbeats(process))
        .all(|process| process.status.idle.contains(name));
    let awaits_retry = consumer.retrying > 0 && (is_ordered(consumer) || progress.pending == 0);
    let is_explained = awaits_retry || progress.blocked_keys > 0;
    // In steady traffic, a few new messages are often pending for a moment. They must not make the report flicker.
    let consists_of_retries =
        consumer.retrying > 0 && progress.pending <= consumer.retrying / RETRIES_PER_NEW_MESSAGE;
    let consists_of_long_jobs =
        progress.pending == 0 && (1..=long_jobs(name, processes)).contains(&progress.ack_pending);
    match unattended(own_processes) {
        Some(flow) => Some(flow),
        None if consists_of_long_jobs => None,
        None if is_explained && (is_idle || progress.pending == 0) => None,
        None if is_idle => Some(Flow::Still),
        None if consists_of_retries => None,
        None => Some(Flow::Moving),
    }
}

/// Counts the messages that the heartbeats list as running in `consumer`, and that have not reached their time-out.
fn long_jobs(consumer: &str, processes: &[Process]) -> u64 {
    let running = processes
        .iter()
        .filter(|process| sends_heartbeats(process))
        .flat_map(|process| &process.status.running);
    let is_in_time = |job: &&RunningMessage| job.since.elapsed().unwrap_or_default() < job.timeout;
    running
        .filter(|job| job.consumer == consumer)
        .filter(is_in_time)
        .count() as u64
}

fn paused(component: Component, pause: &AuditEntry, waiting: u64) -> Problem {
    let is_recent = pause.at.elapsed().unwrap_or_default() < LONG_PAUSE;
    Problem::paused(component, &pause.operator_and_reason())
        .began(pause.at)
        .with_count(waiting)
        .notice_if(
            pause.operator != crate::process::position::OWN_PAUSE && (is_recent || waiting == 0),
        )
}

/// Checks whether none of `processes` sends heartbeats, and then returns [`Flow::Unattended`] with the age of the
/// latest heartbeat. Returns `None` if a process sends heartbeats.
fn unattended<'a>(processes: impl Iterator<Item = &'a Process> + Clone) -> Option<Flow> {
    if processes.clone().any(sends_heartbeats) {
        return None;
    }
    let latest_heartbeat = processes.map(|process| process.heartbeat_age).min();
    Some(Flow::Unattended(latest_heartbeat.unwrap_or(Duration::MAX)))
}

/// Finds a problem of `component` that a process has reported with a recent heartbeat.
fn reported_problem<'a>(
    processes: &'a [Process],
    kind: ProblemKind,
    component: &Component,
) -> Option<&'a Problem> {
    let mut reports = processes
        .iter()
        .filter(|process| sends_heartbeats(process))
        .flat_map(|process| &process.status.problems);
    reports
        .find(|problem| problem.kind() == kind && problem.component().as_ref() == Some(component))
}

/// Returns the largest backlog of each recent minute, the current minute last. `None` as `consumer` means the outbox.
fn peaks<'a>(processes: impl IntoIterator<Item = &'a Process>, consumer: Option<&str>) -> Vec<u64> {
    let mut peaks = vec![0; MINUTES];
    let now = Sample::current_minute();
    let samples = processes
        .into_iter()
        .flat_map(|process| &process.status.samples);
    for sample in samples.filter(|sample| sample.consumer.as_deref() == consumer) {
        let ago = usize::try_from(now.saturating_sub(sample.minute)).unwrap_or(usize::MAX);
        if let Some(peak) = peaks.iter_mut().nth_back(ago) {
            *peak = sample.pending.max(*peak);
        }
    }
    peaks
}

/// Raises the consumer's `pending` count so that it includes the messages that wait in RabbitMQ or Kafka. An `Admin`
/// without a connection to that broker takes the count from the heartbeats of the processes.
pub(super) fn add_reported_backlog(
    consumer: &mut ConsumerOverview,
    broker: &BrokerInfo,
    processes: &[Process],
) {
    let Some(progress) = &mut consumer.progress else {
        return;
    };
    progress.stream.clone_from(&broker.kind);
    if consumer.processes == 0 || consumer.paused.is_some() || progress.pending >= NEARLY_EMPTY {
        let peaks = peaks(
            processes.iter().filter(|process| process.is_live()),
            Some(&consumer.name),
        );
        // The current minute may have no sample yet, so the minute before it counts, too.
        let reported = peaks.into_iter().rev().take(2).find(|peak| *peak > 0);
        progress.pending = progress.pending.max(reported.unwrap_or(0));
    }
}

#[cfg(test)]
mod tests {

    use super::{super::processes::tests::process, *};

    fn codes(oldest: Option<u64>, processes: &[Process]) -> Vec<(String, bool)> {
        let mut progress = ConsumerProgress::default();
        progress.pending = 9;
        progress.oldest = oldest.map(Duration::from_secs);
        let consumer = ConsumerOverview {
            name: "mails".to_owned(),
            progress: Some(progress),
            ..Default::default()
        };
        of_consumer(&consumer, processes, &[], BacklogVisibility::Complete)
            .iter()
            .map(|problem| (problem.code(), !problem.is_notice()))
            .collect()
    }

    #[test]
    fn a_consumer_stands_still_only_if_all_its_processes_are_idle() {
        let mut idle = process((900, 1));
        idle.status.idle.insert("mails".to_owned());
        assert_eq!(
            codes(Some(600), &[idle.clone(), process((900, 1))]),
            [("behind".to_owned(), false)]
        );
        assert_eq!(
            codes(Some(600), &[idle, process((900, 40))]),
            [("stalled".to_owned(), true)]
        );
    }

    #[test]
    fn a_backlog_of_retries_is_not_behind() {
        let flow = |pending, process: &Process| {
            let mut progress = ConsumerProgress::default();
            progress.pending = pending;
            let consumer = ConsumerOverview {
                name: "mails".to_owned(),
                retrying: 800,
                ..Default::default()
            };
            consumer_flow(&consumer, &progress, std::slice::from_ref(process))
        };
        let mut worker = process((900, 1));
        assert_eq!(flow(0, &worker), None);
        assert_eq!(flow(2, &worker), None);
        assert_eq!(flow(500, &worker), Some(Flow::Moving));
        worker.status.idle.insert("mails".to_owned());
        assert_eq!(flow(2, &worker), Some(Flow::Still));
    }

    #[test]
    fn another_process_tells_the_age_that_the_broker_does_not_tell() {
        let worker = process((900, 800));
        let mut web = process((900, 1));
        web.description.consumers.clear();
        assert_eq!(
            codes(None, &[worker.clone(), web.clone()]),
            [("no-process".to_owned(), false)]
        );
        web.status.problems.push(
            Problem::new(ProblemKind::NoProcess, "")
                .of_consumer("mails")
                .lasting(Duration::from_secs(61)),
        );
        assert_eq!(
            codes(None, &[worker, web]),
            [("no-process".to_owned(), true)]
        );
    }
}
