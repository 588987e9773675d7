//! Starts the process of a library, and reads its measurements.

use std::{path::Path, process::Stdio, time::Duration};

use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    process::{Child, ChildStdout, Command},
    time::timeout,
};

use super::{
    driver::{Outcome, Run},
    service::{SERVE, Service},
};

/// A process that has finished its warm-up. It is killed when this value is dropped.
pub(crate) struct Process {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    period: Duration,
}

/// The measurements of one period.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sample {
    /// All messages since the start.
    pub(crate) handled: f64,
    /// Messages per second.
    pub(crate) rate: f64,
    /// Latencies in milliseconds.
    pub(crate) median: f64,
    pub(crate) p99: f64,
}

impl Process {
    pub(crate) async fn of_outbox(service: &Service, run: &Run) -> Outcome<Self> {
        Self::start(
            &std::env::current_exe()?,
            &[SERVE, &serde_json::to_string(service)?],
            run,
        )
        .await
    }

    pub(crate) async fn start(program: &Path, arguments: &[&str], run: &Run) -> Outcome<Self> {
        let mut command = Command::new(program);
        command.args(arguments).arg(serde_json::to_string(run)?);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let lines = BufReader::new(child.stdout.take().ok_or("the process has no output")?).lines();
        let mut process = Self {
            child,
            lines,
            period: run.period,
        };
        process.sample().await?;
        Ok(process)
    }

    pub(crate) fn id(&self) -> Outcome<u32> {
        Ok(self.child.id().ok_or("the process has ended")?)
    }

    /// Lets a process with [`Load::Turns`](super::driver::Load::Turns) take one turn.
    pub(crate) async fn turn(&mut self) -> Outcome<Sample> {
        let input = self
            .child
            .stdin
            .as_mut()
            .ok_or("the process has no input")?;
        input.write_all(b"\n").await?;
        self.sample().await
    }

    /// Waits for the end of the current period.
    pub(crate) async fn sample(&mut self) -> Outcome<Sample> {
        let line = timeout(self.period + Duration::from_mins(1), self.lines.next_line()).await;
        let line = line
            .map_err(|_| "the process handles no message")??
            .ok_or("the process has ended")?;
        match Vec::from_iter(line.split(' ').flat_map(str::parse))[..] {
            [handled, rate, median, p99] => Ok(Sample {
                handled,
                rate,
                median,
                p99,
            }),
            _ => Err(format!("the process has printed `{line}`").into()),
        }
    }
}
