//! The command `outbox`, as an operator uses it.

mod advice;
mod connecting;
mod credentials;
mod dead_letters;
mod input;
mod output;
mod pending;
mod services;

use std::process::Stdio;

use outbox_tests::{PERIODS, eventually};
use serde_json::Value;
use tokio::{io::AsyncWriteExt, process::Command};

use crate::support::shop::DEADLINE;

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_outbox-cli");

/// `tests/mutants/run` chooses a mistake with the second variable.
const INHERITED: [&str; 3] = ["PATH", "OUTBOX_MISTAKE", PERIODS];

/// The program with its environment.
#[derive(Debug, Clone)]
pub(crate) struct Cli(Vec<(&'static str, String)>);

/// The result of a command.
#[derive(Debug)]
pub(crate) struct Printed {
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Cli {
    /// The operator `ann`, who knows only the database.
    pub(crate) fn new(url: &str) -> Self {
        Self(Vec::new())
            .with("DATABASE_URL", url)
            .with("OUTBOX_OPERATOR", "ann")
    }

    pub(crate) fn with(&self, name: &'static str, value: &str) -> Self {
        let mut other = self.clone();
        other.0.push((name, value.to_owned()));
        other
    }

    fn command(&self, program: &str, arguments: &str) -> Command {
        let mut command = Command::new(program);
        command
            .env_clear()
            .envs(std::env::vars().filter(|(name, _)| INHERITED.contains(&name.as_str())))
            .envs(self.0.clone());
        command
            .args(shlex::split(arguments).unwrap())
            .kill_on_drop(true);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    pub(crate) async fn run(&self, arguments: &str) -> Printed {
        self.run_with_input(arguments, "").await
    }

    async fn run_with_input(&self, arguments: &str, input: &str) -> Printed {
        let printed = finish(self.command(PROGRAM, arguments), input).await;
        // A failed test shows the session.
        println!("$ outbox {arguments}\n{}{}", printed.stderr, printed.stdout);
        printed
    }

    /// Runs a line that the program has suggested.
    async fn follow(&self, line: &Value) -> Printed {
        let line = line.as_str().unwrap();
        self.run(
            line.strip_prefix(PROGRAM)
                .unwrap_or_else(|| panic!("another program: {line}")),
        )
        .await
    }

    /// Checks the exit code, and returns the objects.
    pub(crate) async fn json(&self, arguments: &str, code: i32) -> Vec<Value> {
        let printed = self.run(&format!("--json {arguments}")).await;
        assert_eq!(printed.code, code, "{arguments}: {printed:#?}");
        printed.objects()
    }

    /// Checks the exit code, and a part of what people see.
    pub(crate) async fn says(&self, arguments: &str, code: i32, expected: &str) {
        let printed = self.run(arguments).await;
        assert!(
            printed.code == code && printed.text().contains(expected),
            "{arguments}: {printed:#?}"
        );
    }

    /// Waits until a command lists so many objects.
    async fn await_list(&self, arguments: &str, count: usize) -> Vec<Value> {
        eventually(arguments, DEADLINE, async || {
            match self.json(arguments, 0).await {
                objects if objects.len() == count => Ok(objects),
                objects => Err(format!("{objects:?}")),
            }
        })
        .await
    }
}

async fn finish(mut command: Command, input: &str) -> Printed {
    let mut child = command.spawn().unwrap();
    // A command that reads nothing may have ended.
    let _ = child
        .stdin
        .take()
        .unwrap()
        .write_all(input.as_bytes())
        .await;
    let output = tokio::time::timeout(DEADLINE * 3, child.wait_with_output()).await;
    let output = output.expect("the command ends").unwrap();
    Printed {
        code: output.status.code().unwrap(),
        stdout: String::from_utf8(output.stdout).unwrap(),
        stderr: String::from_utf8(output.stderr).unwrap(),
    }
}

impl Printed {
    pub(crate) fn text(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }

    pub(crate) fn objects(&self) -> Vec<Value> {
        let parse =
            |line| serde_json::from_str(line).unwrap_or_else(|_| panic!("not JSON: {self:#?}"));
        self.stdout.lines().map(parse).collect()
    }
}

/// A field of each object, as text.
fn column(objects: &[Value], name: &str) -> Vec<String> {
    let text = |value: &Value| {
        value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned)
    };
    objects.iter().map(|object| text(&object[name])).collect()
}

/// Runs `outbox`, with or without `NATS_URL`. Returns what people see.
pub(crate) async fn run(url: &str, nats: Option<&str>, arguments: &str) -> String {
    let cli = Cli::new(url).with("NATS_URL", nats.unwrap_or_default());
    cli.run(arguments).await.text()
}
