//! Derives problems from what processes report, and from processes that have stopped reporting.

use std::time::Duration;

use outbox_core::{
    FailureScope, Problem, ProblemKind,
    internal::{Circumstance, one_line},
    periods::Periods,
    store::{Component, Process},
};
use uuid::Uuid;

use crate::admin::{ConsumerOverview, Overview, handle::current};

/// A process that has lost its heartbeat is reported for this time. It is reported for longer only if no other process
/// has a later heartbeat.
const RECENT: Duration = Duration::from_mins(10);
/// This number of processes that lose their heartbeat one after the other counts as a crash loop.
const CRASH_LOOP: usize = 3;

/// Returns `true` if the process runs, and its last heartbeat is recent.
pub(super) fn sends_heartbeats(process: &Process) -> bool {
    !process.stopped && process.heartbeat_age < Periods::current().silent
}

/// Returns the problems that the live processes have reported in their heartbeats. Leaves out the kinds that the
/// overview finds in the tables and in the broker, because the overview's facts are newer than a heartbeat.
pub(super) fn reported(overview: &Overview) -> Vec<Problem> {
    use ProblemKind as K;
    let live: Vec<_> = overview
        .processes
        .iter()
        .filter(|process| process.is_live())
        .collect();
    let mut problems = Vec::new();
    for process in &live {
        for problem in &process.status.problems {
            let component = problem.component();
            let consumer = match &component {
                Some(Component::Consumer(name)) => overview.consumer(name),
                _ => None,
            };
            let is_relay = matches!(component, Some(Component::Relay(_)));
            let is_paused = consumer.is_some_and(|consumer| consumer.paused.is_some());
            match problem.kind() {
                // These reports are out of date: the consumer is now paused, or no longer has retrying messages.
                K::HandlersFailing | K::Retrying if is_paused => {}
                K::Retrying if consumer.is_some_and(|consumer| consumer.retrying == 0) => {}
                // The overview finds these problems in the tables and in the broker.
                K::Stalled | K::Behind if is_relay => {}
                K::MessagesLost
                | K::DeadLetters
                | K::MessagesExpiring
                | K::NoProcess
                | K::Paused => {}
                K::Settings | K::Retrying => problems.push(problem.clone()),
                _ => {
                    let reports: Vec<_> = live
                        .iter()
                        .filter_map(|other| {
                            other
                                .status
                                .problems
                                .iter()
                                .find(|own| own.is_same(problem))
                        })
                        .collect();
                    let process_count = consumer.map_or(live.len(), |consumer| consumer.processes);
                    let mut problem = across_processes(problem, process, &reports, process_count);
                    if problem.kind() == K::HandlersFailing
                        && consumer.is_some_and(ConsumerOverview::tolerates_failures)
                    {
                        problem = problem.with_circumstance(Some(Circumstance::ToleratedFailures));
                    }
                    problems.push(problem);
                }
            }
        }
    }
    problems
}

/// Adds to the `problem` of `process` how many processes have it, and what their failures share. `reports` has the same
/// problem of each process that has it, including `process`.
fn across_processes(
    problem: &Problem,
    process: &Process,
    reports: &[&Problem],
    process_count: usize,
) -> Problem {
    let host = &process.description.host;
    let affected = reports.len();
    let is_shared =
        |scope: &&FailureScope| reports.iter().all(|report| report.scope() == Some(scope));
    let scope = problem.scope().filter(is_shared).cloned();
    // Only handlers run in each process. Other work, such as that of a relay's leader, fails in one process because only
    // one process does it.
    let is_only_process =
        problem.kind() == ProblemKind::HandlersFailing && affected == 1 && process_count > 1;
    // A shared key or tenant takes precedence, because its messages can have reached one process by chance.
    if is_only_process && scope.is_none() {
        let scope = FailureScope::Process(one_line(host, 255));
        let place = format!("1 of {process_count} processes");
        return problem.clone().with_scope(Some(scope)).seen_in(&place);
    }
    let place = match process_count {
        ..=1 => format!("in `{host}`"),
        all => format!("in {affected} of {all} processes, such as `{host}`"),
    };
    problem.clone().with_scope(scope).seen_in(&place)
}

/// Reports each target that the service's processes use, and that is not among `known`. `known` are the targets that
/// this `Admin` was configured with. It cannot read the outboxes of other targets.
pub(super) fn unknown_targets(processes: &[Process], known: &[String]) -> Vec<Problem> {
    let targets = current(processes)
        .flat_map(|process| &process.description.targets)
        .filter(|target| !known.contains(&target.name));
    targets
        .map(|target| {
            Problem::unknown(
                &format!("target `{}`", target.name),
                "the service has this target, and the store of this tool does not",
            )
        })
        .collect()
}

/// The problem of silent processes: they send no more heartbeats, and have not stopped gracefully.
pub(super) struct Silence {
    /// The id of the silent process that has started last.
    pub(super) latest_process: Uuid,
    pub(super) problem: Problem,
}

/// Whether the service's processes keep up with their work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Workload {
    OnTime,
    /// An event or a message is late, or its age is unknown. Work that an operator has paused does not count.
    Late,
}

impl Workload {
    pub(super) fn of(overview: &Overview) -> Self {
        let late = Periods::current().late;
        let has_late_event = overview.targets.iter().any(|target| {
            target.paused.is_none() && target.backlog.oldest_age.is_some_and(|age| age >= late)
        });
        let is_late = |consumer: &ConsumerOverview| {
            consumer.progress.as_ref().is_none_or(|progress| {
                let has_backlog = progress.pending + progress.ack_pending > 0;
                has_backlog && progress.oldest.is_none_or(|age| age >= late)
            })
        };
        let mut unpaused = overview
            .consumers
            .iter()
            .filter(|consumer| consumer.paused.is_none());
        if has_late_event || unpaused.any(is_late) {
            Self::Late
        } else {
            Self::OnTime
        }
    }
}

/// Reports the processes that send no more heartbeats, and have not stopped gracefully.
///
/// Other processes usually take over their work, so the problem is only a notice, and ends with a restart. A person must act
/// if no process sends heartbeats any more, or if each new process loses its heartbeat while work is late.
pub(super) fn silent(processes: &[Process], workload: Workload) -> Option<Silence> {
    let last_seen = processes
        .iter()
        .min_by_key(|process| process.heartbeat_age)?;
    let all_are_silent = !last_seen.stopped && last_seen.heartbeat_age >= Periods::current().late;
    let is_silent = |process: &&Process| {
        !process.stopped
            && !sends_heartbeats(process)
            && (process.heartbeat_age < RECENT || process.id == last_seen.id)
    };
    let mut silent: Vec<_> = processes.iter().filter(is_silent).collect();
    // In a crash loop, each process has started after the last heartbeat of the process before it.
    let is_restart = |pair: &&[&Process]| {
        pair[1].started_at.elapsed().unwrap_or_default() <= pair[0].heartbeat_age
    };
    let is_crash_loop = silent.windows(2).filter(is_restart).count() + 1 >= CRASH_LOOP;
    if !is_crash_loop {
        remove_replaced(&mut silent, processes);
    }
    let latest = silent.last()?;
    let delays_work = is_crash_loop && workload == Workload::Late;
    let host = &latest.description.host;
    let summary = match silent.len() {
        1 => format!("`{host}` sends no heartbeat, and has not stopped gracefully"),
        count => format!(
            "{count} processes send no heartbeat, and have not stopped gracefully, such as `{host}`"
        ),
    };
    Some(Silence {
        latest_process: latest.id,
        problem: Problem::new(ProblemKind::NoProcess, summary)
            .lasting(latest.heartbeat_age)
            .notice_if(!all_are_silent && !delays_work),
    })
}

/// Removes each of the `silent` processes after whose last heartbeat another one with its consumers has started. One start
/// replaces one process.
fn remove_replaced(silent: &mut Vec<&Process>, all: &[Process]) {
    let mut successors = Vec::from_iter(all);
    silent.retain(|ended| {
        let replaces = |other: &&Process| {
            let mut consumers = ended.description.consumers.iter();
            other.started_at > ended.started_at
                && other.started_at.elapsed().unwrap_or_default() <= ended.heartbeat_age
                && consumers.all(|consumer| other.consumer(&consumer.name).is_some())
        };
        let successor = successors.iter().position(replaces);
        successor.map(|index| successors.remove(index)).is_none()
    });
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::SystemTime;

    use super::*;

    /// Creates a process of the consumer `mails`, from the seconds since its start and since its last heartbeat.
    pub(in crate::admin::problems) fn process((started, heartbeat_age): (u64, u64)) -> Process {
        let mut process = Process::new(
            Uuid::new_v4(),
            "shop".to_owned(),
            serde_json::from_str(r#"{"consumers": [{"name": "mails"}]}"#).unwrap(),
            SystemTime::now() - Duration::from_secs(started),
        );
        process.heartbeat_age = Duration::from_secs(heartbeat_age);
        process.status = Default::default();
        process
    }

    #[test]
    fn a_killed_process_needs_a_person_only_if_nothing_replaces_it() {
        let needs_a_person = |all: &[(u64, u64)]| {
            silent(
                &Vec::from_iter(all.iter().copied().map(process)),
                Workload::Late,
            )
            .map(|silence| !silence.problem.is_notice())
        };
        assert_eq!(needs_a_person(&[(900, 20)]), None);
        assert_eq!(needs_a_person(&[(900, 40)]), Some(false));
        assert_eq!(needs_a_person(&[(9000, 8000)]), Some(true));
        assert_eq!(needs_a_person(&[(9000, 8000), (90, 1)]), None);
        assert_eq!(needs_a_person(&[(900, 99), (90, 1)]), None, "a restart");
        assert_eq!(
            needs_a_person(&[(900, 99), (800, 1)]),
            Some(false),
            "no restart"
        );
        assert_eq!(
            needs_a_person(&[(900, 99), (900, 99), (900, 99), (90, 1)]),
            Some(false),
            "a lost host"
        );
        assert_eq!(
            needs_a_person(&[(900, 99), (90, 80), (70, 60), (50, 1)]),
            Some(true),
            "a crash loop"
        );
    }
}
