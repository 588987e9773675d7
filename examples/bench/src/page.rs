//! Writes the figures of a run into a Markdown page.
//!
//! The lines between `<!-- figures: WORDS -->` and `<!-- end -->` are replaced by one table per scenario. The words are the
//! beginning of `DATABASE: SCENARIO`. The block `<!-- figures: run -->` names the commit, the machine and the servers.

use std::process::Command;

use crate::{
    Outcome,
    report::{Figure, Report, spread},
};

const START: &str = "<!-- figures: ";
const END: &str = "<!-- end -->";

pub(crate) fn fill(page: &str, report: &Report) -> Outcome<String> {
    let commit = Command::new("git")
        .args(["describe", "--always", "--dirty", "--exclude=*"])
        .output()?;
    let origin = format!(
        "All tables are from one run of commit {}, on {}, with {}.\n\n",
        String::from_utf8(commit.stdout)?.trim(),
        report.machine,
        Vec::from_iter(report.servers.iter().map(String::as_str)).join(", ")
    );
    let mut blocks = page.split(START);
    let mut filled = blocks.next().unwrap_or_default().to_owned();
    for block in blocks {
        let (words, rest) = block
            .split_once(" -->")
            .ok_or("a marker of the page does not end")?;
        let (_, after) = rest
            .split_once(END)
            .ok_or_else(|| format!("the block `{words}` does not end"))?;
        let figures: Vec<_> = report
            .figures
            .iter()
            .filter(|it| format!("{}: {}", it.database, it.scenario).starts_with(words))
            .collect();
        let scenarios =
            figures.chunk_by(|a, b| (&a.scenario, &a.database) == (&b.scenario, &b.database));
        let new = match words {
            "run" => origin.clone(),
            _ => scenarios.map(table).collect(),
        };
        if new.is_empty() {
            return Err(format!("the run has no figures for the block `{words}`").into());
        }
        filled.push_str(&format!("{START}{words} -->\n\n{new}{END}{after}"));
    }
    Ok(filled)
}

fn table(figures: &[&Figure]) -> String {
    let Some(first) = figures.first() else {
        return String::new();
    };
    let has_ratios = figures.iter().any(|it| !it.against.is_empty());
    let third = |text: &str| {
        if has_ratios {
            format!(" {text} |")
        } else {
            String::new()
        }
    };
    let mut lines = vec![
        format!(
            "| {}, {} | {} |{}",
            first.scenario,
            first.database,
            match first.values.len() {
                1 => "one round".to_owned(),
                rounds => format!("median [range] of {rounds} rounds"),
            },
            third("relative to")
        ),
        format!("| --- | --- |{}", third("---")),
    ];
    for figure in figures {
        let ratios = figure
            .against
            .iter()
            .map(|it| format!("{} × {}", spread(&it.values), it.of));
        let value = format!("{} {}", spread(&figure.values), figure.unit);
        lines.push(format!(
            "| {} | {} |{}",
            figure.name,
            value.trim_end(),
            third(&ratios.collect::<Vec<_>>().join("; "))
        ));
    }
    lines.join("\n") + "\n\n"
}
