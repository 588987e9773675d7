//! The results of a run, as tables in Markdown.

use std::collections::{BTreeMap, BTreeSet};

use crate::traffic::driver::quantile;

#[derive(Debug, Default)]
pub(crate) struct Report {
    /// Names and versions.
    pub(crate) servers: BTreeSet<String>,
    /// The text for each marker in the pages.
    pub(crate) blocks: BTreeMap<String, String>,
}

impl Report {
    /// Adds a row to a table, and prints it. Each cell has the heading of its column.
    pub(crate) fn row(&mut self, table: &str, cells: &[(&str, String)]) {
        let line = |cells: Vec<&str>| format!("| {} |\n", cells.join(" | "));
        let (headings, values) = cells
            .iter()
            .map(|(heading, value)| (*heading, value.as_str()))
            .unzip();
        let block = self.blocks.entry(table.to_owned());
        block
            .or_insert_with(|| line(headings) + &line(vec!["---"; cells.len()]))
            .push_str(&line(values));
        let shown = cells
            .iter()
            .map(|(heading, value)| format!("{heading}: {value}"));
        println!("[{table}] {}", Vec::from_iter(shown).join("; "));
    }
}

pub(crate) fn median(values: &[f64]) -> f64 {
    // With an even number of values, these are the two in the middle.
    quantile(values, 0.5 - f64::EPSILON).midpoint(quantile(values, 0.5))
}

/// Divides each value by the other one of its round.
pub(crate) fn ratios(values: &[f64], others: &[f64]) -> Vec<f64> {
    values
        .iter()
        .zip(others)
        .map(|(value, other)| value / other)
        .collect()
}

/// The median and the range.
pub(crate) fn spread(values: &[f64]) -> String {
    let [middle, low, high] =
        [median(values), quantile(values, 0.0), quantile(values, 1.0)].map(number);
    if low == high {
        middle
    } else {
        format!("{middle} ({low} to {high})")
    }
}

/// Rounds to three digits, because further ones would be noise.
pub(crate) fn number(value: f64) -> String {
    match value {
        999.5.. => {
            let step = 10_f64.powf(value.log10().floor() - 2.0);
            whole((value / step).round() * step)
        }
        100.0.. => format!("{value:.0}"),
        10.0.. => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

/// A whole number, with commas between thousands.
pub(crate) fn whole(value: f64) -> String {
    let mut text = format!("{value:.0}");
    for comma in (1..text.len().saturating_sub(2)).rev().step_by(3) {
        text.insert(comma, ',');
    }
    text
}

/// A number of bytes, with a decimal prefix.
pub(crate) fn bytes(value: f64) -> String {
    let units = [(1e12, "TB"), (1e9, "GB"), (1e6, "MB"), (1e3, "kB")];
    let (size, unit) = units
        .into_iter()
        .find(|(size, _)| value >= *size)
        .unwrap_or((1.0, "B"));
    format!("{} {unit}", number(value / size))
}
