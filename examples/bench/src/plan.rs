//! The options of a run.

use std::{num::NonZero, path::PathBuf, time::Duration};

use lexopt::{Arg, ValueExt};

use crate::traffic::driver::Outcome;

pub(crate) const HELP: &str = "\
outbox-bench [SCENARIO..] [--peers PROGRAM] [--only WORDS] [--seconds N] [--rounds N] [--write]

Scenarios of a complete run, which is the default:
    jetstream publish drain consume latency statements costs processes
On request:
    river libraries busy-key kept limits operations replies sagas hour

--peers    the program that examples/bench/peers builds. `river` and `libraries` need it
--only     measures only the cases whose names contain all these words, such as 'steady nearby' or 'JetStream ordered'
--seconds  scales the lengths of `processes`, `costs`, `kept`, `limits`, `operations` and `hour` (default: 30)
--rounds   how often a speed is measured (default: 5 for `jetstream`, `river`, `busy-key`, `drain`, `kept` and `limits`, otherwise 2)
--write    writes the tables into the docs, after a complete run, `jetstream`, or scenarios on request";

const SCENARIOS: [&str; 8] = [
    "jetstream",
    "publish",
    "drain",
    "consume",
    "latency",
    "statements",
    "costs",
    "processes",
];

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Plan {
    pub(crate) scenarios: Vec<String>,
    pub(crate) peers: Option<PathBuf>,
    only: String,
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
        // The tables of a complete run share the line that names their commit.
        let is_publishable = match &scenarios[..] {
            [] => cfg!(feature = "rabbitmq"),
            named => named
                .iter()
                .all(|name| !SCENARIOS[1..].contains(&name.as_str())),
        };
        if write && (plan != default || !is_publishable) {
            return Err("`--write` needs the default lengths and rounds, and the scenarios that `--help` names. A complete run needs `--features rabbitmq`".into());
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
