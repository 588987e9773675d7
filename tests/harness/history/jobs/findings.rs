//! Runs the checks of the jobs, and counts the cases that the history has reached.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::{Instant, sleep};

use super::{
    journal::Call,
    limits::LIMITS,
    plan::{FIRST_NUMBER, WORKER_SLOT},
    results,
};
use crate::history::{plan::SLOT, service::Service, world::World};

/// A history continues for at most so long after its faults, to reach the missing cases.
const MAX_EXTENSION: Duration = Duration::from_secs(90);

/// The summary of the jobs of a history.
#[derive(Debug, Clone, Default)]
pub struct JobFindings {
    /// The calls of the handlers.
    pub calls: usize,
    /// The calls whose process was killed or lost.
    pub cut: usize,
    /// The calls that did not count towards a limit, because of a documented exception.
    pub excused: usize,
    /// The imports that were cancelled in time.
    pub cancelled: i64,
    /// How often each case has happened. A history that lacks one of them proves too little.
    pub cases: BTreeMap<String, usize>,
}

/// Checks the jobs of a history that has come to rest.
pub(crate) async fn check(world: &World, violations: &mut Vec<String>) -> JobFindings {
    let checked = results::check(&world.db.connection, violations).await;
    checked.expect("read the results of the jobs");

    let mut calls = world.journal.calls();
    let mut findings = JobFindings {
        calls: calls.len(),
        cut: calls.iter().filter(|call| call.is_cut).count(),
        ..JobFindings::default()
    };
    calls.retain(|call| !world.excuses.lock().cover(call));
    findings.excused = findings.calls - calls.len();
    findings.cases = check_calls(world, &calls, violations);

    let cancelled = world.count(Service::Shop, "*", "imports WHERE state = 'cancelled'");
    findings.cancelled = cancelled.await.expect("count the cancelled imports");

    let end = FIRST_NUMBER + SLOT;
    let repaired = format!("repaired WHERE number >= {FIRST_NUMBER} AND number < {end}");
    let replaced = "outbox_inbox WHERE discarded = 2";
    for (case, rows) in [("replays", repaired.as_str()), ("replaced", replaced)] {
        let count = world.count(Service::Shop, "*", rows).await;
        let count = count.expect("count the cases of the jobs");
        let count = usize::try_from(count).unwrap_or_default();
        findings.cases.insert(case.to_owned(), count);
    }
    findings
}

/// Waits until the calls have reached each limit and each process. On a busy machine, that can be after the faults.
pub(crate) async fn await_cases(world: &World) {
    let deadline = Instant::now() + MAX_EXTENSION;
    while Instant::now() < deadline {
        let mut calls = world.journal.calls();
        calls.retain(|call| !world.excuses.lock().cover(call));
        // The check at the end reports the violations.
        let cases = check_calls(world, &calls, &mut Vec::new());
        if cases.values().all(|count| *count > 0) {
            return;
        }
        sleep(Duration::from_millis(500)).await;
    }
}

/// Checks `calls` against the limits, and returns how often each case has happened.
fn check_calls(
    world: &World,
    calls: &[Call],
    violations: &mut Vec<String>,
) -> BTreeMap<String, usize> {
    let mut cases = BTreeMap::new();
    for limit in &LIMITS {
        let found = limit.check(calls, violations);
        cases.insert(format!("{} at the limit", limit.name), found.reached);
        cases.insert(format!("{} in several processes", limit.name), found.shared);
    }
    let slots = Service::Shop.slots(world.settings.slots);
    for slot in slots.chain([WORKER_SLOT]) {
        let count = calls.iter().filter(|call| call.start.slot == slot).count();
        cases.insert(format!("calls in slot {slot}"), count);
    }
    cases
}
