//! Terminals, pipes, JSON and hostile text.

use std::process::Stdio;

use clap::{Args, FromArgMatches};
use outbox::{Bus, HandlerError, Running, cli::Commands, handler, handlers};
use outbox_tests::{Database, TestDatabase};

use super::{Cli, PROGRAM, Printed, finish};
use crate::support::shop::OrderPlaced;

/// Sets a terminal's title, clears its screen, and reverses the text after it.
const HOSTILE: &str = "\u{1b}]0;title\u{7}\u{9b}2J\u{202e}";

#[handler(consumer = "shipping")]
async fn reject(_: OrderPlaced) -> Result<(), HandlerError> {
    Err(HandlerError::reject(HOSTILE))
}

/// A service on the broker in the database, with so many dead letters.
async fn with_dead_letters(count: i64) -> (TestDatabase, Running, Cli) {
    let db = Database::Sqlite.fresh().await;
    let bus = Bus::builder("shop", db.connection.clone())
        .environment(HOSTILE)
        .build();
    bus.migrate().await.unwrap();
    let running = bus
        .runtime()
        .consumer(handlers![reject])
        .start()
        .await
        .unwrap();
    let tx = bus.begin().await.unwrap();
    for number in 0..count {
        let customer = Some("\u{202e}ann".to_owned());
        bus.publish(&tx, &OrderPlaced { number, customer })
            .await
            .unwrap();
    }
    tx.commit().await.unwrap();
    let cli = Cli::new(&db.url);
    cli.await_list("dead list", count as usize).await;
    (db, running, cli)
}

/// Runs a command in a pseudo-terminal, and types `input`.
async fn on_terminal(cli: &Cli, arguments: &str, input: &str) -> Printed {
    let script = "
import os, pty, subprocess, sys
master, terminal = pty.openpty()
os.write(master, sys.stdin.buffer.read())
child = subprocess.Popen(sys.argv[1:], stdin=terminal, stdout=terminal, stderr=terminal)
os.close(terminal)
try:
    while data := os.read(master, 4096):
        sys.stdout.buffer.write(data)
except OSError:
    pass
sys.exit(child.wait())";
    let arguments = format!("-c '{script}' '{PROGRAM}' {arguments}");
    finish(
        cli.with("TERM", "xterm").command("python3", &arguments),
        input,
    )
    .await
}

fn assert_harmless(printed: &Printed) {
    let is_hostile = |c| matches!(c, '\u{1b}' | '\u{7}' | '\u{9b}' | '\u{202e}');
    assert!(
        printed.code != 2 && !printed.text().contains(is_hostile),
        "{printed:#?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn hostile_text_does_not_reach_the_terminal() {
    let (_db, running, cli) = with_dead_letters(2).await;
    let cli = cli.with("OUTBOX_OPERATOR", HOSTILE);
    let edit = cli
        .run_with_input(
            "--json dead edit consumer:1 --yes",
            r#"{"number":0,"customer":null}"#,
        )
        .await;
    let original = format!("audit --original {}", edit.objects()[0]["entry"]);
    cli.json(&format!("pause --relay --reason '{HOSTILE}'"), 0)
        .await;
    for command in [
        "status",
        "check",
        "consumers shipping",
        "processes",
        "dead list",
        "dead causes",
        "dead discard --all --dry-run",
        "show consumer:2 --payload",
        "trace consumer:2",
        "trace --key \u{202e}ann",
        "audit",
        &format!("consumers '{HOSTILE}'"),
    ] {
        assert_harmless(&cli.run(command).await);
        let json = cli.run(&format!("--json {command}")).await;
        assert_harmless(&json);
        assert!(!json.objects().is_empty(), "{command}: {json:#?}");
    }
    assert_harmless(&Printed {
        code: 0,
        ..cli.run(&format!("trace '{HOSTILE}'")).await
    });

    // A pipe gets the payload unchanged, so that it can be edited.
    assert!(cli.run(&original).await.stdout.contains("\u{202e}ann"));
    let printed = on_terminal(&cli.with("NO_COLOR", "1"), &original, "").await;
    assert_harmless(&printed);
    assert!(printed.stdout.contains("\\u{202e}ann"), "{printed:#?}");
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_terminal_gets_colours_and_questions() {
    let (_db, running, cli) = with_dead_letters(5).await;
    running.stop().await.unwrap();
    assert!(
        on_terminal(&cli, "check", "")
            .await
            .stdout
            .contains("\u{1b}[31m")
    );
    for (answer, code, left) in [("\n", 1, 5), ("y\n", 0, 3)] {
        let printed = on_terminal(&cli, "dead discard consumer:1 consumer:2", answer).await;
        assert!(
            printed.code == code && printed.stdout.contains("Discard 2 dead letters?"),
            "{printed:#?}"
        );
        assert_eq!(cli.json("dead list", 0).await.len(), left);
    }
    cli.says("dead restore --all --yes", 0, "2 messages restored")
        .await;
    cli.says(
        "dead replay --all --yes --no-canary --per-second 1",
        0,
        "The replay waits for a consumer",
    )
    .await;
}

/// The reader is gone before the first line.
#[tokio::test(flavor = "multi_thread")]
async fn a_closed_pipe_keeps_the_exit_code() {
    let (_db, running, cli) = with_dead_letters(1).await;
    for (arguments, code) in [
        ("check", 3),
        ("check --json", 3),
        ("watch", 0),
        ("dead list", 0),
        ("migrate --print", 0),
        ("completions bash", 0),
        ("dead discard consumer:1", 0),
        ("dead discard consumer:1", 1),
    ] {
        let (_, closed) = std::io::pipe().unwrap();
        let mut command = cli.command(PROGRAM, arguments);
        command
            .stdout(closed.try_clone().unwrap())
            .stderr(Stdio::from(closed));
        assert_eq!(finish(command, "").await.code, code, "{arguments}");
    }
    running.stop().await.unwrap();
}

/// The commands below `command` that have no subcommands, each with its flags.
fn leaves(name: &str, command: &clap::Command) -> Vec<(String, Vec<String>)> {
    if !command.has_subcommands() {
        let flags = command
            .get_arguments()
            .filter_map(|it| it.get_long().map(str::to_owned));
        return vec![(name.trim().to_owned(), flags.collect())];
    }
    let below = command.get_subcommands();
    below
        .flat_map(|it| leaves(&format!("{name} {}", it.get_name()), it))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_shows_its_progress() {
    let (_db, running, cli) = with_dead_letters(8).await;
    cli.says(
        "dead replay --all --yes --no-canary --per-second 1",
        1,
        "per second, about",
    )
    .await;
    cli.says("replays list", 0, "ended with failures").await;
    running.stop().await.unwrap();
}

#[tokio::test]
async fn the_arguments_are_consistent() {
    let mounted = Commands::augment_args(clap::Command::new("outbox"));
    mounted.clone().debug_assert();
    for (name, flags) in leaves("", &mounted) {
        let has = ["reason", "yes", "dry-run"].map(|flag| flags.iter().any(|it| it == flag));
        assert!(has == [true; 3] || has == [false; 3], "{name}: {flags:?}");
    }
    let parses = |line: &str| {
        let matches = mounted
            .clone()
            .try_get_matches_from(format!("outbox {line}").split(' '));
        matches
            .and_then(|matches| Commands::from_arg_matches(&matches))
            .is_ok()
    };
    assert!(parses(
        "dead replay --consumer shipping --cause 1234abcd --yes --json"
    ));
    for line in [
        "dead discard",
        "dead discard --yes",
        "dead discard --contains= --yes",
        "dead replay consumer:1 --all",
        "dead replay consumer:1 --per-second 5",
        "dead discard consumer:1 --consumer shipping",
        "dead discard --all --consumer shipping",
        "show 17",
        "pause",
        "pause shipping --relay",
    ] {
        assert!(!parses(line), "{line}");
    }
    let cli = Cli::new("")
        .with("NATS_PASSWORD", "hunter2")
        .with("NATS_NKEY", "hunter2");
    assert_eq!(cli.json("dead discard", 2).await[0]["code"], "usage");
    let help = cli.run("status --help").await;
    assert!(
        ["--nats-creds", "NATS_URL"]
            .iter()
            .all(|name| help.stdout.contains(name))
            && !help.stdout.contains("hunter2"),
        "{help:#?}"
    );
}

#[tokio::test]
async fn the_help_fits_on_two_screens_and_lists_each_command_in_a_group() {
    let help = Cli::new("").run("--help").await.stdout;
    assert!(help.lines().count() <= 52, "{help}");
    assert!(help.lines().all(|line| line.len() <= 100), "{help}");
    assert!(help.contains("\nRepair messages:\n  retry "), "{help}");
    for command in Commands::augment_args(clap::Command::new("outbox")).get_subcommands() {
        let line = format!("\n  {} ", command.get_name());
        assert_eq!(help.matches(&line).count(), 1, "{line} in {help}");
    }
}
