//! The results, as a table and as JSON.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{Outcome, usage};

/// Everything that was measured in one run.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    pub(crate) machine: usage::Machine,
    /// Names and versions.
    pub(crate) servers: BTreeSet<String>,
    pub(crate) figures: Vec<Figure>,
}

impl Default for Report {
    fn default() -> Self {
        Self {
            machine: usage::Machine::this(),
            servers: BTreeSet::new(),
            figures: Vec::new(),
        }
    }
}

/// One thing that was measured in each round.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Figure {
    pub(crate) scenario: String,
    pub(crate) database: String,
    pub(crate) name: String,
    pub(crate) unit: String,
    /// One value per round.
    pub(crate) values: Vec<f64>,
    /// The same as multiples of others of the same round.
    pub(crate) against: Vec<Ratio>,
}

/// A figure as a multiple of another, round by round.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Ratio {
    pub(crate) of: String,
    pub(crate) values: Vec<f64>,
}

impl Figure {
    pub(crate) fn new(database: &str, scenario: &str, name: &str, unit: &str) -> Self {
        Self {
            scenario: scenario.to_owned(),
            database: database.to_owned(),
            name: name.to_owned(),
            unit: unit.to_owned(),
            values: Vec::new(),
            against: Vec::new(),
        }
    }

    pub(crate) fn of(mut self, values: Vec<f64>) -> Self {
        self.values = values;
        self
    }

    /// Whether `other` measures the same thing.
    pub(crate) fn is(&self, other: &Self) -> bool {
        self.scenario == other.scenario
            && self.database == other.database
            && self.name == other.name
    }

    /// Adds the rounds of `later`.
    pub(crate) fn append(&mut self, later: Self) {
        self.values.extend(later.values);
        for (ratio, later) in self.against.iter_mut().zip(later.against) {
            ratio.values.extend(later.values);
        }
    }

    /// Compares with values of the same rounds.
    pub(crate) fn against(mut self, of: &str, others: &[f64]) -> Self {
        let values = self
            .values
            .iter()
            .zip(others)
            .map(|(value, other)| value / other);
        self.against.push(Ratio {
            of: of.to_owned(),
            values: values.collect(),
        });
        self
    }
}

impl Report {
    /// Adds a figure and prints it.
    pub(crate) fn add(&mut self, figure: Figure) {
        let heading = |figure: &Figure| format!("{}, {}", figure.scenario, figure.database);
        let new = heading(&figure);
        if self.figures.last().is_none_or(|last| heading(last) != new) {
            println!("\n{new}");
        }
        let ratios: Vec<String> = figure
            .against
            .iter()
            .map(|ratio| format!("{} x {}", spread(&ratio.values), ratio.of))
            .collect();
        println!(
            "  {:<44} {:>26} {:<6} {}",
            figure.name,
            spread(&figure.values),
            figure.unit,
            ratios.join("   ")
        );
        self.figures.push(figure);
    }

    pub(crate) fn json(&self) -> Outcome<String> {
        Ok(serde_json::to_string_pretty(self)?)
    }
}

/// The middle of the values.
pub(crate) fn median(values: &[f64]) -> f64 {
    quantile(values, 0.5)
}

/// The value below which this part of the values lies.
pub(crate) fn quantile(values: &[f64], part: f64) -> f64 {
    let mut values = values.to_vec();
    values.sort_by(f64::total_cmp);
    let index = (values.len() as f64 * part) as usize;
    values
        .get(index.min(values.len().saturating_sub(1)))
        .copied()
        .unwrap_or(f64::NAN)
}

/// Median and range.
pub(crate) fn spread(values: &[f64]) -> String {
    if let [value] = values {
        return number(*value);
    }
    let low = values.iter().copied().fold(f64::INFINITY, f64::min);
    let high = values.iter().copied().fold(f64::NEG_INFINITY, f64::max);
    format!(
        "{} [{}..{}]",
        number(median(values)),
        number(low),
        number(high)
    )
}

fn number(value: f64) -> String {
    match value.abs() {
        1000.0.. => format!("{value:.0}"),
        10.0.. => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}
