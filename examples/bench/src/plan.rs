//! The options of a run.

use std::{num::NonZero, path::PathBuf, time::Duration};

use lexopt::{Arg, ValueExt};

use crate::traffic::driver::Outcome;

pub(crate) const HELP: &str = "\
outbox-bench [SCENARIO..] [--peers PROGRAM] [--only WORDS] [--workers N] [--seconds N] [--rounds N] [--write]

Scenarios of a complete run, which is the default:
    jetstream publish drain consume latency statements costs processes steady backlog
On request:
    river kept limits operations replies sagas hour

--peers    the program that examples/bench/peers builds. Without it, only outbox is measured
--only     measures only the cases whose names contain all these words, such as 'outbox nearby' or 'JetStream ordered'
--workers  the workers of each library (default: its best of 16, 100, 500 and 2000)
--seconds  the length of steady traffic (default: 30), which its rounds share. The lengths of `processes`, `costs`, `kept`, `limits` and `hour` change with it
--rounds   how often a speed is measured (default: 5 for `jetstream`, `steady`, `drain`, `kept` and `limits`, otherwise 2)
--write    writes the tables and the plot into the docs, after a complete run, `jetstream`, `steady backlog`, `river`, `kept`, `limits`, `operations`, `replies`, `sagas` or `hour`";

const SCENARIOS: [&str; 10] = [
    "jetstream",
    "publish",
    "drain",
    "consume",
    "latency",
    "statements",
    "costs",
    "processes",
    "steady",
    "backlog",
];

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Plan {
    pub(crate) scenarios: Vec<String>,
    pub(crate) peers: Option<PathBuf>,
    only: String,
    pub(crate) workers: Option<u32>,
    pub(crate) length: Duration,
    pub(crate) rounds: usize,
    /// The rounds of the scenarios whose ratios lie close to 1.
    pub(crate) close_rounds: usize,
    pub(crate) write: bool,
}

impl Plan {
    /// `None` after `--help`.
    pub(crate) fn parse() -> Outcome<Option<Self>> {
        let default = Self {
            scenarios: Vec::new(),
            peers: None,
            only: String::new(),
            workers: None,
            length: Duration::from_secs(30),
            rounds: 2,
            close_rounds: 5,
            write: false,
        };
        let (mut plan, mut arguments) = (default.clone(), lexopt::Parser::from_env());
        let (mut scenarios, mut peers, mut write) = (Vec::new(), None, false);
        while let Some(argument) = arguments.next()? {
            match argument {
                Arg::Long("help") | Arg::Short('h') => return Ok(None),
                Arg::Long("peers") => peers = Some(arguments.value()?.into()),
                Arg::Long("only") => plan.only = arguments.value()?.string()?,
                Arg::Long("workers") => plan.workers = Some(arguments.value()?.parse()?),
                Arg::Long("seconds") => {
                    plan.length = Duration::from_secs(arguments.value()?.parse()?)
                }
                Arg::Long("rounds") => {
                    plan.rounds = arguments.value()?.parse::<NonZero<usize>>()?.get();
                    plan.close_rounds = plan.rounds;
                }
                Arg::Long("write") => write = true,
                Arg::Value(name) => scenarios.push(name.string()?),
                other => return Err(format!("{}: see `--help`", other.unexpected()).into()),
            }
        }
        let is_publishable = match Vec::from_iter(scenarios.iter().map(String::as_str))[..] {
            [] => peers.is_some() && cfg!(feature = "rabbitmq"),
            ["steady", "backlog"] | ["river"] => peers.is_some(),
            ["jetstream" | "kept" | "limits" | "operations" | "replies" | "sagas" | "hour"] => true,
            _ => false,
        };
        let default = Self {
            workers: plan.workers,
            ..default
        };
        if write && (plan != default || !is_publishable) {
            return Err("`--write` needs the default lengths and rounds, and `--peers` unless it follows `jetstream`, `kept`, `limits`, `operations`, `replies`, `sagas` or `hour`. A complete run needs `--features rabbitmq`".into());
        }
        if scenarios.is_empty() {
            scenarios = SCENARIOS.map(String::from).into();
        }
        Ok(Some(Self {
            scenarios,
            peers,
            write,
            ..plan
        }))
    }

    pub(crate) fn includes(&self, case: &str) -> bool {
        self.only.split_whitespace().all(|word| case.contains(word))
    }
}
