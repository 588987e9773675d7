//! Writes the figures of a run into the pages.
//!
//! A block of the report replaces the lines between `<!-- figures: NAME -->` and `<!-- end -->`.

use std::{fs, process::Command};

use crate::{report::Report, traffic::driver::Outcome};

const PAGES: [&str; 2] = ["docs/evaluate/benchmarks.md", "examples/bench/README.md"];
const END: &str = "<!-- end -->";

/// Returns the name of the current commit, with `-dirty` if a file has changed.
///
/// The pages do not count, because an earlier run of the same code writes them.
pub(crate) fn commit() -> Outcome<String> {
    let name = Command::new("git")
        .args(["rev-parse", "--short", "HEAD"])
        .output()?;
    let name = String::from_utf8(name.stdout)?;
    let changes = Command::new("git")
        .args(["diff", "--name-only", "HEAD", "--"])
        .args(PAGES.map(|path| format!(":(top,exclude){path}")))
        .output()?;
    let is_clean = changes.stdout.is_empty();
    let suffix = if is_clean { "" } else { "-dirty" };
    Ok(format!("{}{suffix}", name.trim()))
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
    Ok(())
}
