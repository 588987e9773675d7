//! The rules for the backlog of each outbox and consumer: whether it has a process, and whether it moves.

use std::time::Duration;

use outbox_core::{
    Problem, ProblemKind,
    broker::BrokerInfo,
    internal::{
        expiry,
        retries::{self, Retried},
        stage::{Flow, MINUTES, Stage},
        subjects,
    },
    periods::Periods,
    store::{Backlog, Component, Process, Sample},
};

use super::processes::is_heard;
use crate::admin::{AuditEntry, ConsumerOverview, TargetOverview, sql::retrying::RetryingMessage};

/// A pause with waiting work needs a person after this time, because it may be forgotten.
const LONG_PAUSE: Duration = Duration::from_hours(1);
/// A running consumer with fewer unread messages in the database takes all that RabbitMQ or Kafka has.
const NEARLY_EMPTY: u64 = 1000;

pub(super) fn of_outbox(target: &TargetOverview, processes: &[Process]) -> Option<Problem> {
    let (component, backlog) = (Component::Relay(target.name.clone()), &target.backlog);
    if let Some(pause) = &target.paused {
        return Some(paused(component, pause, backlog.waiting()));
    }
    let relays = processes.iter().filter(|it| {
        it.description
            .targets
            .iter()
            .any(|it| it.relay && it.name == target.name)
    });
    // One observation does not show whether old events have just been committed. The processes have made several.
    let is_still = match processes.iter().any(is_heard) {
        true => report(processes, ProblemKind::Stalled, &component).is_some(),
        false => backlog
            .relay
            .as_ref()
            .is_none_or(|leader| leader.per_minute == 0),
    };
    let flow = unattended(relays)
        .filter(|_| backlog.relay.is_none())
        .unwrap_or(if is_still { Flow::Still } else { Flow::Moving });
    let mut peaks = peaks(processes, None);
    for peak in peaks.iter_mut().filter(|it| **it >= Backlog::COUNT_LIMIT) {
        *peak = u64::MAX;
    }
    Stage::new(component, backlog.waiting(), backlog.oldest_age?).problem(flow, &peaks)
}

/// `retrying` has the newest failure first. `is_counted` is `false` if messages can wait in a broker that this tool cannot ask.
pub(super) fn of_consumer(
    consumer: &ConsumerOverview,
    processes: &[Process],
    retrying: &[RetryingMessage],
    is_counted: bool,
) -> Vec<Problem> {
    let progress = consumer.progress.clone().unwrap_or_default();
    let (name, count) = (&consumer.name, progress.pending + progress.ack_pending);
    let component = Component::Consumer(name.clone());
    let retrying = retrying.iter().filter(|it| it.consumer == *name);
    let error = retrying.clone().find_map(|it| it.error.as_deref());
    let mut problems = Vec::from_iter(expiry::expiring(&progress));
    let live = processes.iter().filter(|it| it.is_live());
    let handled = Vec::from_iter(
        live.filter_map(|it| it.consumer(name))
            .flat_map(|it| &it.subjects),
    );
    if !handled.is_empty() {
        let unhandled = subjects::unhandled(&progress, &handled).into_iter();
        problems.extend(unhandled.map(|subject| subjects::problem(name, subject)));
    }
    if let Some(pause) = &consumer.paused {
        problems.push(paused(component, pause, count).with_error(error));
        return problems;
    }
    let retried = retrying.map(|it| Retried {
        failures: it.attempts,
        age: it.failing_for,
        delay: it.due_in.unwrap_or_default(),
    });
    problems.extend(retries::problem(name, retried, error));

    let own = processes.iter().filter(|it| it.consumer(name).is_some());
    let is_idle = own
        .clone()
        .filter(|it| is_heard(it))
        .all(|it| it.status.idle.contains(name));
    let is_ordered = consumer.description.as_ref().is_some_and(|it| it.ordered);
    let awaits_retry = consumer.retrying > 0 && (is_ordered || progress.pending == 0);
    let is_explained = awaits_retry || progress.blocked_keys > 0;
    let flow = match unattended(own) {
        Some(flow) => flow,
        // These waits have their own problems.
        None if is_explained && (is_idle || progress.pending == 0) => return problems,
        None if is_idle => Flow::Still,
        None => Flow::Moving,
    };
    // RabbitMQ and Kafka do not tell the age of a message. Another process can know since when messages wait.
    let is_watched = processes.iter().any(is_heard);
    let oldest = progress.oldest.or_else(|| match flow {
        Flow::Unattended(time) if !is_watched => Some(time),
        Flow::Still => Some(Periods::current().late),
        _ => report(processes, ProblemKind::NoProcess, &component)?
            .since()?
            .elapsed()
            .ok(),
    });
    let waiting = (is_counted || is_watched || count > 0).then_some(count);
    let stage = Stage::new(component, waiting, oldest.unwrap_or_default());
    problems.extend(stage.problem(flow, &peaks(processes, Some(name))));
    problems
}

fn paused(component: Component, pause: &AuditEntry, waiting: u64) -> Problem {
    let is_recent = pause.at.elapsed().unwrap_or_default() < LONG_PAUSE;
    Problem::paused(component, &pause.operator_and_reason())
        .began(pause.at)
        .with_count(waiting)
        .notice_if(is_recent || waiting == 0)
}

/// `None` if one of these processes is heard.
fn unattended<'a>(own: impl Iterator<Item = &'a Process> + Clone) -> Option<Flow> {
    (!own.clone().any(is_heard)).then(|| {
        Flow::Unattended(
            own.map(|it| it.heartbeat_age)
                .min()
                .unwrap_or(Duration::MAX),
        )
    })
}

fn report<'a>(
    processes: &'a [Process],
    kind: ProblemKind,
    component: &Component,
) -> Option<&'a Problem> {
    let mut reports = processes
        .iter()
        .filter(|it| is_heard(it))
        .flat_map(|it| &it.status.problems);
    reports.find(|it| it.kind() == kind && it.component().as_ref() == Some(component))
}

/// The largest backlog of each recent minute, of a consumer or of the outbox.
fn peaks<'a>(processes: impl IntoIterator<Item = &'a Process>, consumer: Option<&str>) -> Vec<u64> {
    let (mut peaks, now) = (vec![0; MINUTES], Sample::current_minute());
    for sample in processes
        .into_iter()
        .flat_map(|it| &it.status.samples)
        .filter(|it| it.consumer.as_deref() == consumer)
    {
        let ago = usize::try_from(now.saturating_sub(sample.minute)).unwrap_or(usize::MAX);
        if let Some(peak) = peaks.iter_mut().nth_back(ago) {
            *peak = sample.pending.max(*peak);
        }
    }
    peaks
}

/// Adds the backlog in RabbitMQ or Kafka, for a tool that has only the database. The runtimes report it in their heartbeats.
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
            processes.iter().filter(|it| it.is_live()),
            Some(&consumer.name),
        );
        progress.pending = progress.pending.max(
            peaks
                .into_iter()
                .rev()
                .take(2)
                .find(|peak| *peak > 0)
                .unwrap_or(0),
        );
    }
}

#[cfg(test)]
mod tests {
    use outbox_core::broker::ConsumerProgress;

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
        of_consumer(&consumer, processes, &[], true)
            .iter()
            .map(|it| (it.code(), !it.is_notice()))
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
    fn another_process_tells_the_age_that_the_broker_does_not_tell() {
        let (worker, mut web) = (process((900, 800)), process((900, 1)));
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
