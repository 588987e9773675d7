//! The resources that processes use, as the kernel counts them.

use std::time::Duration;

use serde::Serialize;

use crate::Outcome;

/// The processes of [`CpuTime::each`].
pub(crate) const PROCESSES: [&str; 3] = ["outbox", "database", "broker"];

/// The machine of a run.
#[derive(Debug, Serialize)]
pub(crate) struct Machine {
    processors: usize,
    model: String,
    kernel: String,
}

impl Machine {
    pub(crate) fn this() -> Self {
        let cpus = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let model = cpus
            .lines()
            .find(|line| line.starts_with("model name"))
            .and_then(|line| line.split(':').nth(1))
            .map(|name| name.trim().to_owned());
        let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
        Self {
            processors: std::thread::available_parallelism().map_or(1, usize::from),
            model: model.unwrap_or_default(),
            kernel: kernel.trim().to_owned(),
        }
    }
}

impl std::fmt::Display for Machine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} processors ({})", self.processors, self.model)
    }
}

/// CPU time of this process and of the servers, so far.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CpuTime {
    pub(crate) own: Duration,
    pub(crate) database: Duration,
    pub(crate) broker: Duration,
}

impl CpuTime {
    pub(crate) fn now() -> Self {
        let mut database = Duration::ZERO;
        let mut broker = Duration::ZERO;
        for process in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
            let Some((name, time)) = of(&process.path()) else {
                continue;
            };
            let sum = match name.as_str() {
                "postgres" | "mariadbd" | "mysqld" => &mut database,
                "nats-server" | "beam.smp" => &mut broker,
                _ => continue,
            };
            if is_descendant(&process.path()).unwrap_or(false) {
                *sum += time;
            }
        }
        let own = of("/proc/self".as_ref()).map_or(Duration::ZERO, |(_, time)| time);
        Self {
            own,
            database,
            broker,
        }
    }

    /// Microseconds per message, since `before`.
    pub(crate) fn each(&self, before: &Self, messages: usize) -> [f64; 3] {
        let micros = |now: Duration, then: Duration| {
            now.saturating_sub(then).as_secs_f64() * 1e6 / messages as f64
        };
        [
            micros(self.own, before.own),
            micros(self.database, before.database),
            micros(self.broker, before.broker),
        ]
    }
}

/// Whether this process has started the other one. The machine can have other servers. `None` at the root of the tree.
fn is_descendant(process: &std::path::Path) -> Option<bool> {
    let stat = std::fs::read_to_string(process.join("stat")).ok()?;
    let parent = stat.rsplit_once(')')?.1.split_whitespace().nth(1)?;
    Some(
        parent.parse() == Ok(std::process::id()) || is_descendant(&process.with_file_name(parent))?,
    )
}

/// Name and CPU time of a process, its ended children included.
fn of(process: &std::path::Path) -> Option<(String, Duration)> {
    let stat = std::fs::read_to_string(process.join("stat")).ok()?;
    let name = stat.split_once('(')?.1.rsplit_once(')')?.0.to_owned();
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    // utime, stime, cutime, cstime: fields 14 to 17, counted from the state as the third.
    let ticks: u64 = fields
        .get(11..15)?
        .iter()
        .filter_map(|field| field.parse::<u64>().ok())
        .sum();
    // The kernel's unit for user space, independent of its tick rate: proc(5).
    const TICKS_A_SECOND: f64 = 100.0;
    Some((name, Duration::from_secs_f64(ticks as f64 / TICKS_A_SECOND)))
}

/// A figure of memory from `/proc/PID/status`, such as `VmRSS`, in MiB.
pub(crate) fn memory(process: u32, field: &str) -> Outcome<f64> {
    let status = std::fs::read_to_string(format!("/proc/{process}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(field));
    let kib = line.and_then(|rest| rest.split_whitespace().nth(1));
    Ok(kib.ok_or("no such figure of memory")?.parse::<f64>()? / 1024.0)
}

/// The CPU time of one process.
pub(crate) fn cpu_time(process: u32) -> Outcome<Duration> {
    let found = of(format!("/proc/{process}").as_ref());
    Ok(found.ok_or("the process has ended")?.1)
}
