//! Reports a service without heartbeats once, and not once per relay, consumer and schedule.

use outbox_core::{Problem, ProblemKind, internal::counted};

use super::processes::sends_heartbeats;
use crate::admin::Overview;

/// The most relays and consumers that the summary of an outage names.
const NAMED: usize = 4;

impl Overview {
    /// Replaces the problems that follow from missing heartbeats by one that says that the state is unknown. A process
    /// that runs cannot write its heartbeat to a read-only database.
    pub(in crate::admin) fn doubt_missing_processes(&mut self) {
        if !self.take_missing_processes().is_empty() {
            self.problems.push(Problem::unknown(
                "the processes",
                "they cannot write their heartbeats while the database is read-only",
            ));
        }
    }

    /// Replaces the problems of missing processes by one problem, if no process sends heartbeats. The replaced problems
    /// remain available as those of their relays and consumers.
    pub(in crate::admin) fn merge_missing_processes(&mut self) {
        let count = self.problems.iter().filter(|it| lacks_process(it)).count();
        if count < 2 || self.processes.iter().any(sends_heartbeats) {
            return;
        }
        let parts = self.take_missing_processes();
        let latest = self
            .processes
            .iter()
            .min_by_key(|process| process.heartbeat_age);
        let observation = match latest.filter(|process| !process.stopped) {
            Some(process) => format!(
                "the service sends no heartbeat, and `{}` has not stopped gracefully",
                process.description.host
            ),
            None => "no process of the service runs".to_owned(),
        };
        let outage = Problem::new(
            ProblemKind::NoProcess,
            observation + &describe_waiting(&parts),
        )
        .with_error(parts.iter().find_map(Problem::error))
        .notice_if(parts.iter().all(Problem::is_notice));
        self.problems.push(match latest {
            Some(process) => outage.lasting(process.heartbeat_age),
            None => outage.began(parts.iter().filter_map(Problem::since).min()),
        });
        self.consequences = parts;
    }

    fn take_missing_processes(&mut self) -> Vec<Problem> {
        let taken = self.problems.extract_if(.., |it| lacks_process(it));
        taken.collect()
    }
}

fn lacks_process(problem: &Problem) -> bool {
    problem.kind() == ProblemKind::NoProcess && problem.subject().is_none()
}

/// Returns the end of the summary, which names the relays and consumers that have work.
fn describe_waiting(parts: &[Problem]) -> String {
    let describe = |part: &Problem| {
        let component = part.component()?;
        Some(match part.count() {
            Some(count) => format!("{component} ({count})"),
            None => component.to_string(),
        })
    };
    let mut names = Vec::from_iter(parts.iter().filter_map(describe));
    if names.is_empty() {
        return String::new();
    }
    if names.len() > NAMED {
        let others = names.split_off(NAMED).len() as u64;
        names.push(counted(others, "other"));
    }
    format!("; work waits for {}", names.join(", "))
}
