//! Lets contenders take short turns at the processors, so that the drift of the machine's speed affects all alike.

use std::time::Duration;

use outbox_tests::eventually;

use super::{driver::Outcome, process::Process};
use crate::{
    report::{median, number, ratios},
    world::World,
};

/// The runs of a comparison. Single runs have shown leads that did not reproduce.
pub(crate) const RUNS: usize = 3;

/// A process with [`Load::Turns`](super::driver::Load::Turns), and its own servers.
pub(crate) struct TurnTaker {
    pub(crate) process: Process,
    pub(crate) world: World,
}

/// The messages per second of each contender, in each turn of one run.
pub(crate) struct TurnRates(Vec<Vec<f64>>);

impl TurnRates {
    pub(crate) async fn measure(contenders: &mut [TurnTaker], turns: usize) -> Outcome<Self> {
        let count = contenders.len();
        let mut rates = vec![Vec::new(); count];
        for turn in 0..turns {
            for index in (turn..turn + count).map(|index| index % count) {
                let TurnTaker { process, world } = &mut contenders[index];
                let sample = process.turn().await?;
                rates[index].push(sample.rate);
                eventually(
                    "one effect per message",
                    Duration::from_secs(10),
                    async || {
                        world
                            .count("effects")
                            .await
                            .is_ok_and(|effects| effects as f64 == sample.handled)
                    },
                )
                .await;
            }
        }
        Ok(Self(rates))
    }

    pub(crate) fn rate(&self, contender: usize) -> f64 {
        median(&self.0[contender])
    }

    /// Returns the median of the turns' ratios to the first contender.
    pub(crate) fn ratio(&self, contender: usize) -> f64 {
        median(&ratios(&self.0[contender], &self.0[0]))
    }
}

/// Returns the cells of a contender's row: its median rate, and its ratio in each run.
pub(crate) fn cells(runs: &[TurnRates], contender: usize) -> [(&'static str, String); 2] {
    let rates = Vec::from_iter(runs.iter().map(|run| run.rate(contender)));
    let relative = Vec::from_iter(runs.iter().map(|run| number(run.ratio(contender))));
    [
        ("messages per second", number(median(&rates))),
        ("relative speed in each run", relative.join(", ")),
    ]
}
