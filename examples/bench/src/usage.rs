//! The machine, and the resources that processes use.

use std::{fs::read_to_string, time::Duration};

use crate::traffic::driver::Outcome;

pub(crate) fn machine() -> Outcome<String> {
    let processors = read_to_string("/proc/cpuinfo")?;
    let model = processors
        .lines()
        .find_map(|line| line.strip_prefix("model name")?.split(':').nth(1));
    Ok(format!(
        "{} processors ({})",
        std::thread::available_parallelism()?,
        model.unwrap_or("unknown").trim()
    ))
}

/// The resident memory of a process, in bytes.
pub(crate) fn memory(process: u32) -> Outcome<f64> {
    let status = read_to_string(format!("/proc/{process}/status"))?;
    let kib = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next());
    Ok(kib.ok_or("the process has ended")?.parse::<f64>()? * 1024.0)
}

/// Waits for `period`, and returns the share of it in which the processors were busy.
pub(crate) async fn busy_during(period: Duration) -> Outcome<f64> {
    // The fourth and fifth of eight figures are the idle times: proc_stat(5).
    let ticks = || {
        let all: Vec<f64> = read_to_string("/proc/stat")?
            .split_whitespace()
            .flat_map(str::parse)
            .take(8)
            .collect();
        Outcome::Ok((
            all.iter().skip(3).take(2).sum::<f64>(),
            all.iter().sum::<f64>(),
        ))
    };
    let (idle_before, all_before) = ticks()?;
    tokio::time::sleep(period).await;
    let (idle, all) = ticks()?;
    Ok(1.0 - (idle - idle_before) / (all - all_before))
}
