//! Signals for a process and everything that it has started.

use std::process::Child;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::process_table::{parents, runs};

/// Kills a child with its descendants and reaps it.
///
/// Everything is frozen first, so that nothing is left to notice the death of another.
pub(crate) fn kill_tree(child: &mut Child) {
    if child.try_wait().is_ok_and(|status| status.is_some()) {
        return;
    }
    let pid = pid(child);
    for each in freeze_tree(pid) {
        signal(each, Signal::KILL);
    }
    signal(pid, Signal::KILL);
    let _ = child.wait();
}

/// How long it may take until a process has stopped.
const STOPS_WITHIN: Duration = Duration::from_secs(10);

/// Freezes a process and its descendants, none of which runs any more afterwards.
pub(crate) fn freeze(pid: Pid) {
    let descendants = freeze_tree(pid);
    let running = descendants
        .into_iter()
        .chain([pid])
        .find(|each| runs(*each));
    assert_eq!(
        running, None,
        "it still runs, {STOPS_WITHIN:?} after SIGSTOP"
    );
}

/// Freezes a process and then its descendants, and returns the latter.
fn freeze_tree(pid: Pid) -> Vec<Pid> {
    stop(pid);
    let mut frozen = Vec::new();
    loop {
        let found = descendants(pid);
        let fresh: Vec<_> = found
            .into_iter()
            .filter(|each| !frozen.contains(each))
            .collect();
        if fresh.is_empty() {
            return frozen;
        }
        for each in fresh {
            stop(each);
            frozen.push(each);
        }
    }
}

/// Sends SIGSTOP and waits until it has stopped all threads. It takes effect when the thread that it was
/// given to runs next, and until then all others go on.
fn stop(pid: Pid) {
    signal(pid, Signal::STOP);
    let end = Instant::now() + STOPS_WITHIN;
    while runs(pid) && Instant::now() < end {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// The id of a child.
pub(crate) fn pid(child: &Child) -> Pid {
    Pid::from_child(child)
}

/// Sends a signal; a process that is already gone is no error.
pub(crate) fn signal(pid: Pid, signal: Signal) {
    let _ = kill_process(pid, signal);
}

/// Every process whose chain of parents leads to `ancestor`.
///
/// The process group does not tell: database servers put each of their children into its own.
pub(crate) fn descendants(ancestor: Pid) -> Vec<Pid> {
    let parents = parents();
    let mut family = vec![ancestor];
    let mut next = 0;
    while let Some(&parent) = family.get(next) {
        family.extend(
            parents
                .iter()
                .filter(|(_, of)| *of == parent)
                .map(|(pid, _)| *pid),
        );
        next += 1;
    }
    family.split_off(1)
}
