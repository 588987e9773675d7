//! The rules for what processes report, and for processes that report nothing.

use std::time::Duration;

use outbox_core::{
    Problem, ProblemKind,
    periods::Periods,
    store::{Component, Process},
};
use uuid::Uuid;

use crate::admin::{Overview, handle::current};

/// While other processes run, a silent one is reported for so long.
const RECENT: Duration = Duration::from_mins(10);
/// So many processes that fall silent one after the other are a crash loop.
const CRASH_LOOP: usize = 3;

/// Whether a process sends its heartbeats.
pub(super) fn is_heard(process: &Process) -> bool {
    !process.stopped && process.heartbeat_age < Periods::current().silent
}

/// The problems that only the processes can observe. For the others, the overview has newer facts.
pub(super) fn reported(overview: &Overview) -> Vec<Problem> {
    use ProblemKind as K;
    let live = || overview.processes.iter().filter(|it| it.is_live());
    let mut problems = Vec::new();
    for (process, problem) in
        live().flat_map(|process| process.status.problems.iter().map(move |it| (process, it)))
    {
        let component = problem.component();
        let consumer = match &component {
            Some(Component::Consumer(name)) => overview.consumer(name),
            _ => None,
        };
        let is_relay = matches!(component, Some(Component::Relay(_)));
        match problem.kind() {
            K::HandlersFailing | K::Retrying if consumer.is_some_and(|it| it.paused.is_some()) => {}
            K::Retrying if consumer.is_some_and(|it| it.retrying == 0) => {}
            K::Stalled | K::Behind if is_relay => {}
            K::MessagesLost | K::DeadLetters | K::MessagesExpiring | K::NoProcess | K::Paused => {}
            K::Settings | K::Retrying => problems.push(problem.clone()),
            _ => {
                let count = live()
                    .filter(|it| {
                        it.status
                            .problems
                            .iter()
                            .any(|other| other.is_same(problem))
                    })
                    .count();
                let host = &process.description.host;
                problems.push(problem.clone().seen_in(
                    &match consumer.map_or(live().count(), |it| it.processes) {
                        ..=1 => format!("in `{host}`"),
                        all => format!("in {count} of {all} processes, such as `{host}`"),
                    },
                ));
            }
        }
    }
    problems
}

/// The service's targets that are not among the `known` ones of this tool.
pub(super) fn unknown_targets(processes: &[Process], known: &[String]) -> Vec<Problem> {
    let targets = current(processes)
        .flat_map(|it| &it.description.targets)
        .filter(|it| !known.contains(&it.name));
    targets
        .map(|it| {
            Problem::unknown(
                &format!("target `{}`", it.name),
                "the service has this target, and the store of this tool does not",
            )
        })
        .collect()
}

/// The processes that have neither stopped nor sent a heartbeat, with the id of the latest one.
///
/// Others usually take their work. A person must act if no process reports anything, or if each new process falls silent.
pub(super) fn silent(processes: &[Process]) -> Option<(Uuid, Problem)> {
    let last_heard = processes.iter().min_by_key(|it| it.heartbeat_age)?;
    let is_blind = !last_heard.stopped && last_heard.heartbeat_age >= Periods::current().late;
    let is_silent = |it: &&Process| {
        !it.stopped && !is_heard(it) && (it.heartbeat_age < RECENT || it.id == last_heard.id)
    };
    let silent: Vec<_> = processes.iter().filter(is_silent).collect();
    let latest = silent.last()?;
    let follows = |pair: &&[&Process]| {
        pair[1].started_at.elapsed().unwrap_or_default() <= pair[0].heartbeat_age
    };
    let is_loop = silent.windows(2).filter(follows).count() + 1 >= CRASH_LOOP;
    let host = &latest.description.host;
    let summary = match silent.len() {
        1 => format!("`{host}` sends no heartbeat, and has not stopped gracefully"),
        count => format!(
            "{count} processes send no heartbeat, and have not stopped gracefully, such as `{host}`"
        ),
    };
    Some((
        latest.id,
        Problem::new(ProblemKind::NoProcess, summary)
            .lasting(latest.heartbeat_age)
            .notice_if(!is_blind && !is_loop),
    ))
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::SystemTime;

    use super::*;

    /// A process of the consumer `mails`, with the seconds since its start and since its last heartbeat.
    pub(in crate::admin::problems) fn process((started, heard): (u64, u64)) -> Process {
        let mut process = Process::new(
            Uuid::new_v4(),
            "shop".to_owned(),
            serde_json::from_str(r#"{"consumers": [{"name": "mails"}]}"#).unwrap(),
            SystemTime::now() - Duration::from_secs(started),
        );
        process.heartbeat_age = Duration::from_secs(heard);
        process.status = Default::default();
        process
    }

    #[test]
    fn a_killed_process_needs_a_person_only_if_nothing_replaces_it() {
        let needs_a_person = |all: &[(u64, u64)]| {
            silent(&Vec::from_iter(all.iter().copied().map(process))).map(|(_, it)| !it.is_notice())
        };
        assert_eq!(needs_a_person(&[(900, 20)]), None);
        assert_eq!(needs_a_person(&[(900, 40)]), Some(false));
        assert_eq!(needs_a_person(&[(9000, 8000)]), Some(true));
        assert_eq!(needs_a_person(&[(9000, 8000), (90, 1)]), None);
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
