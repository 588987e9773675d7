//! Writes the figures of a run into the pages.
//!
//! A block of the report replaces the lines between `<!-- figures: NAME -->` and `<!-- end -->`.

use std::{fs, process::Command};

use crate::{plot, report::Report, traffic::driver::Outcome};

const PAGES: [&str; 6] = [
    "docs/evaluate/benchmarks.md",
    "docs/evaluate/river.md",
    "docs/evaluate/scale.md",
    "docs/guide/requests.md",
    "docs/production/scaling.md",
    "examples/bench/README.md",
];
const PLOT: &str = "docs/pictures/benchmarks.svg";
const END: &str = "<!-- end -->";

pub(crate) fn commit() -> Outcome<String> {
    let git = Command::new("git")
        .args(["describe", "--always", "--dirty", "--exclude=*"])
        .output()?;
    Ok(String::from_utf8(git.stdout)?.trim().to_owned())
}

pub(crate) fn write(report: &Report) -> Outcome {
    for path in PAGES {
        let mut page = fs::read_to_string(path)?;
        for (name, block) in &report.blocks {
            let start = format!("<!-- figures: {name} -->");
            if let Some((before, rest)) = page.split_once(&start) {
                let (_, after) = rest
                    .split_once(END)
                    .ok_or_else(|| format!("`{name}` does not end in {path}"))?;
                page = format!("{before}{start}\n\n{block}\n{END}{after}");
            }
        }
        fs::write(path, page)?;
    }
    if !report.bars.is_empty() {
        fs::write(PLOT, plot::draw(&report.bars))?;
    }
    Ok(())
}
