//! Reads the system's processes: from `/proc` on Linux, where that is faster and shows threads, and elsewhere from `ps`.

use std::path::Path;
use std::process::Command;

use rustix::process::Pid;

/// A process or a thread.
struct Entry {
    pid: Pid,
    parent: Pid,
    /// Neither stopped nor dead.
    runs: bool,
}

/// Each process with its parent.
pub(crate) fn parents() -> Vec<(Pid, Pid)> {
    let processes = read("/proc", &["-A"]).into_iter();
    processes.map(|entry| (entry.pid, entry.parent)).collect()
}

/// Whether a thread of the process is neither stopped nor dead.
pub(crate) fn runs(pid: Pid) -> bool {
    let pid = pid.as_raw_pid().to_string();
    let threads = read(&format!("/proc/{pid}/task"), &["-p", &pid]);
    threads.iter().any(|thread| thread.runs)
}

fn read(folder: &str, ps_selection: &[&str]) -> Vec<Entry> {
    if cfg!(target_os = "linux") {
        let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
        return entries.filter_map(|entry| stat(&entry.path())).collect();
    }
    let mut ps = Command::new("ps");
    ps.args(ps_selection)
        .args(["-o", "pid=", "-o", "state=", "-o", "ppid="]);
    let printed = ps.output().expect("start ps").stdout;
    String::from_utf8_lossy(&printed)
        .lines()
        .filter_map(parse)
        .collect()
}

fn stat(folder: &Path) -> Option<Entry> {
    let stat = std::fs::read_to_string(folder.join("stat")).ok()?;
    // "pid (name) state parent ..", where the name may contain anything.
    let (_, rest) = stat.rsplit_once(')')?;
    parse(&format!("{} {rest}", folder.file_name()?.display()))
}

/// Parses "pid state parent".
fn parse(line: &str) -> Option<Entry> {
    let mut words = line.split_whitespace();
    Some(Entry {
        pid: Pid::from_raw(words.next()?.parse().ok()?)?,
        runs: !words.next()?.starts_with(['T', 't', 'Z', 'X']),
        parent: Pid::from_raw(words.next()?.parse().ok()?)?,
    })
}
