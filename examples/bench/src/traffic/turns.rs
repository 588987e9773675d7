//! Lets contenders take short turns at the processors, so that the drift of the machine's speed affects all alike.

use std::time::Duration;

use outbox_tests::{Proxy, eventually};

use super::{
    driver::Outcome,
    process::{Process, Sample},
};
use crate::{
    report::{median, number, ratios},
    world::World,
};

/// The runs of a comparison. Single runs have shown leads that did not reproduce.
pub(crate) const RUNS: usize = 3;

/// A process with [`Load::Turns`](super::driver::Load::Turns), and its own servers.
pub(crate) struct TurnTaker {
    pub(crate) process: Process,
    /// The network between the process and its database, if it has a delay.
    pub(crate) _proxy: Option<Proxy>,
    pub(crate) world: World,
}

impl TurnTaker {
    /// Returns the rate of `sample`, when the database has exactly one effect per message.
    pub(crate) async fn checked_rate(&self, sample: Sample) -> Outcome<f64> {
        let has_effects = async || {
            let effects = self.world.count("effects").await;
            effects.is_ok_and(|effects| effects as f64 == sample.handled)
        };
        eventually(
            "one effect per message",
            Duration::from_secs(10),
            has_effects,
        )
        .await;
        Ok(sample.rate)
    }
}

/// The messages per second of each contender, in each turn of one run.
pub(crate) struct TurnRates(Vec<Vec<f64>>);

impl TurnRates {
    pub(crate) async fn measure(contenders: &mut [TurnTaker], turns: usize) -> Outcome<Self> {
        Self::of(contenders.len(), turns, async |index| {
            let sample = contenders[index].process.turn().await?;
            contenders[index].checked_rate(sample).await
        })
        .await
    }

    /// Calls `rate` with the index of each contender, once per turn. Each turn begins with another contender.
    pub(crate) async fn of(
        contenders: usize,
        turns: usize,
        mut rate: impl AsyncFnMut(usize) -> Outcome<f64>,
    ) -> Outcome<Self> {
        let mut rates = vec![Vec::new(); contenders];
        for turn in 0..turns {
            for index in (turn..turn + contenders).map(|index| index % contenders) {
                rates[index].push(rate(index).await?);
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
