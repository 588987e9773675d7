//! The incidents of `examples/incident.rs`, repaired with the steps of the runbook.

use std::time::Duration;

use outbox_tests::{Browser, Child, WorkDir, eventually, free_port, nats_server};
use serde_json::Value;

use crate::{
    admin::command_line::{PROGRAM, run},
    support::shop::await_count,
};

use incident::Incident;

#[path = "../../examples/incident.rs"]
#[allow(dead_code, reason = "`main` is for people")]
mod incident;
#[path = "../../examples/incident_nats.rs"]
#[allow(dead_code, reason = "`main` is for people")]
mod incident_nats;

const DEADLINE: Duration = Duration::from_secs(60);
/// One for each cause, and some for messages that became dead letters during the repair.
const MAX_REPETITIONS: u32 = 10;

/// The runbook's section on an incident: the commands with the comments between them, and the steps in the dashboard.
fn steps(number: u32) -> (Vec<&'static str>, Vec<&'static str>) {
    let page = include_str!("../../examples/incidents.md");
    let heading = format!("## Incident {number}:");
    let (_, section) = page.split_once(&heading).expect("the incident");
    let (_, section) = section.split_once("```console\n").expect("its commands");
    let (commands, section) = section.split_once("```").expect("their end");
    let (_, section) = section
        .split_once("In the dashboard:\n\n")
        .expect("its clicks");
    let clicks = section.lines().take_while(|line| !line.is_empty());
    (commands.lines().collect(), clicks.collect())
}

/// `outbox dashboard`, and the browser in which its link is open.
struct Dashboard {
    browser: Browser,
    url: String,
    nats: Option<String>,
    _command: Child,
}

impl Dashboard {
    async fn open(url: &str, nats: Option<&str>) -> Self {
        let mut variables = vec![("DATABASE_URL", url)];
        variables.extend(nats.map(|nats| ("NATS_URL", nats)));
        let command = Child::spawn(PROGRAM, &["dashboard"], &variables);
        let link = command.line_with("http://", DEADLINE).await;
        let browser = Browser::start().await;
        browser.open(&link).await;
        Self {
            browser,
            url: url.to_owned(),
            nats: nats.map(str::to_owned),
            _command: command,
        }
    }

    /// Waits for each quoted text, and clicks each bold one. Returns `false` if there is neither: the step is a repair elsewhere.
    async fn follow(&self, step: &str) -> bool {
        let (step, end) = step.split_once(" until ").unwrap_or((step, ""));
        let end = end.split('"').nth(1);
        for _ in 0..MAX_REPETITIONS {
            let mut does_something = false;
            // Neither quotes nor stars are nested.
            for (index, part) in step.replace("**", "*").split(['"', '*']).enumerate() {
                if index % 2 == 0 {
                    continue;
                }
                does_something = true;
                if !step.contains(&format!("**{part}**")) {
                    self.browser.sees(part).await;
                    continue;
                }
                if let Some(end) = end
                    && self.browser.shows(end).await
                {
                    return true;
                }
                self.browser.click(part).await;
                if part.ends_with('…') {
                    let question = "return document.getElementById('confirm').textContent";
                    let confirm = self.browser.run(question, &[]).await;
                    self.browser
                        .click(confirm.as_str().expect("a button"))
                        .await;
                }
            }
            if end.is_none() {
                return does_something;
            }
            self.await_replays().await;
        }
        panic!("still not done after {MAX_REPETITIONS} repetitions: {step}");
    }

    /// Waits for as long as a replay makes progress. Its duration depends on the machine, and more clicks only slow it down.
    async fn await_replays(&self) {
        let mut last = None;
        loop {
            let progress = eventually("progress of the replay", DEADLINE, async || {
                let now = run(&self.url, self.nats.as_deref(), "--json replays list").await;
                let replays = now
                    .lines()
                    .filter_map(|line| serde_json::from_str::<Value>(line).ok());
                let running = replays.filter(|replay| replay["state"] == "running");
                let replayed: Vec<_> = running.map(|replay| replay["replayed"].as_u64()).collect();
                if last.as_ref() == Some(&replayed) {
                    Err(now)
                } else {
                    Ok(replayed)
                }
            })
            .await;
            if progress.is_empty() {
                return;
            }
            last = Some(progress);
        }
    }
}

/// Runs a command until it says what the runbook says.
async fn run_step(step: &str, command: &str, url: &str, nats: Option<&str>) {
    let (command, expected) = command.split_once(" # ").unwrap_or((command, ""));
    // A replay returns when it is done. Thousands of dead letters can take more than a minute on a busy machine.
    let factor = if command.starts_with("dead replay") {
        4
    } else {
        1
    };
    eventually(step, DEADLINE * factor, async || {
        let said = run(url, nats, command.trim()).await;
        if said.contains(expected.trim()) {
            Ok(())
        } else {
            Err(said)
        }
    })
    .await;
}

#[derive(PartialEq)]
enum Way {
    Commands,
    Clicks,
}

async fn repair(number: u32, way: Way) {
    let dir = WorkDir::new("incident");
    let file = dir.path().join("incident.db");
    let incident = Incident::prepare(number, &file).await.unwrap();
    let url = format!("sqlite://{}", file.display());
    let (commands, clicks) = steps(number);
    if way == Way::Clicks {
        let dashboard = Dashboard::open(&url, None).await;
        for step in clicks {
            if !dashboard.follow(step).await {
                incident.fix().await.unwrap();
            }
        }
    } else {
        for step in commands {
            let Some(command) = step.strip_prefix("$ outbox ") else {
                assert!(step.starts_with("# "), "{step}");
                incident.fix().await.unwrap();
                continue;
            };
            run_step(step, command, &url, None).await;
        }
    }

    let shipped = async || incident.shipped().await.unwrap() as i64;
    await_count("shipped orders", incident.orders as i64, shipped).await;
    assert_eq!(incident.shipped().await.unwrap(), incident.orders);
}

async fn repair_nats(way: Way) {
    let dir = WorkDir::new("incident");
    let incident = incident_nats::Incident::prepare(dir.path(), nats_server(), free_port());
    let incident = incident.await.unwrap();
    let (url, nats) = (&incident.database_url, Some(&incident.nats_url[..]));
    let (commands, clicks) = steps(5);
    if way == Way::Clicks {
        let dashboard = Dashboard::open(url, nats).await;
        for step in clicks {
            assert!(dashboard.follow(step).await, "{step}");
        }
    } else {
        for step in commands {
            let command = step.strip_prefix("$ outbox ").expect("a command");
            run_step(step, command, url, nats).await;
        }
    }
    let over = async || incident.is_over().await.unwrap();
    eventually("the end of the incident", DEADLINE, over).await;
}

/// Makes the tests `name::commands` and `name::clicks` for each line. The `Way` becomes the last argument of the line's call.
macro_rules! in_both_ways {
    ($($name:ident: $repair:ident($($number:literal)?),)+) => {$(
        mod $name {
            use super::*;

            #[tokio::test(flavor = "multi_thread")]
            async fn commands() {
                $repair($($number,)? Way::Commands).await;
            }

            #[tokio::test(flavor = "multi_thread")]
            async fn clicks() {
                $repair($($number,)? Way::Clicks).await;
            }
        }
    )+};
}

in_both_ways! {
    a_broken_deploy_is_repaired: repair(1),
    a_lost_right_is_repaired: repair(2),
    a_full_disk_is_repaired: repair(3),
    a_blocked_key_is_repaired: repair(4),
    a_broker_without_its_last_minute_is_repaired: repair_nats(),
}
