//! Problems that processes report, and processes that crash or send no heartbeat.

use outbox_core::{Problem, internal::one_line, periods::Periods, store::Process};

use super::thresholds::RECENT;
use crate::admin::handle::current;

/// So many processes that have not stopped gracefully are a crash loop.
const CRASHES: usize = 3;

/// Returns the problems that the processes report. Also reports repeated crashes, and targets that this store does not know.
pub(super) fn problems_of_processes(processes: &[Process], targets: &[String]) -> Vec<Problem> {
    let mut problems = Vec::new();
    for process in processes.iter().filter(|process| process.is_live()) {
        for mut problem in process.status.problems.iter().cloned() {
            match &mut problem {
                // These can concern only one host.
                Problem::RelayError { error, .. }
                | Problem::ConsumerError { error, .. }
                | Problem::ScheduleStalled { error, .. }
                | Problem::MessagesSkipped { error, .. } => {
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
    let crashed = processes.iter().filter(|it| {
        !it.stopped && (Periods::current().silent..RECENT).contains(&it.heartbeat_age)
    });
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

/// Describes the latest process, if it has stopped and no other one is live.
pub(super) fn all_stopped(processes: &[Process]) -> Option<String> {
    let last = processes
        .last()
        .filter(|last| last.stopped && !processes.iter().any(Process::is_live))?;
    let mut text = format!(
        "no process of the service runs: `{}` has stopped",
        last.description.host
    );
    for (place, consumer) in last.description.consumers.iter().enumerate() {
        let before = if place == 0 {
            ". Its consumers: "
        } else {
            ", "
        };
        text.push_str(&format!("{before}`{}`", consumer.name));
    }
    Some(one_line(&text, 1000))
}

/// The latest process that is silent, unless others have taken its work.
pub(super) fn silent_process(processes: &[Process]) -> Option<&Process> {
    let running = processes.iter().filter(|process| !process.stopped);
    let (silent, heard): (Vec<_>, Vec<_>) =
        running.partition(|it| it.heartbeat_age > Periods::current().silent);
    let has_relay = |process: &Process| process.description.targets.iter().any(|it| it.relay);
    let is_missed = |process: &&Process| {
        let mut consumers = process.description.consumers.iter();
        let is_run = |name| heard.iter().any(|other| other.consumer(name).is_some());
        let mut schedules = process.description.schedules.keys();
        let is_kept = |name: &String| {
            let mut others = heard.iter();
            others.any(|other| other.description.schedules.contains_key(name))
        };
        has_relay(process) && !heard.iter().any(|other| has_relay(other))
            || !consumers.all(|it| is_run(&it.name))
            || !schedules.all(is_kept)
    };
    silent
        .into_iter()
        .filter(|it| it.heartbeat_age < RECENT)
        .rfind(is_missed)
}
