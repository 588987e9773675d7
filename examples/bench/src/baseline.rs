//! Compares this build with another build of the benchmark, in alternating rounds.

use std::{
    path::Path,
    process::{Command, Stdio},
};

use serde::Deserialize;

use crate::{
    Outcome, Plan,
    report::{Figure, Report},
};

#[derive(Deserialize)]
struct Round {
    figures: Vec<Figure>,
}

/// Runs one round of the plan with `program`. Later options replace earlier ones.
fn round(program: &Path) -> Outcome<Vec<Figure>> {
    let file = std::env::temp_dir().join(format!("outbox-bench-{}.json", std::process::id()));
    let status = Command::new(program)
        .args(std::env::args_os().skip(1))
        .args(["--baseline", "", "--rounds", "1", "--json"])
        .arg(&file)
        .stdout(Stdio::null())
        .status()?;
    if !status.success() {
        return Err(format!("{} ended with {status}", program.display()).into());
    }
    let round: Round = serde_json::from_slice(&std::fs::read(&file)?)?;
    std::fs::remove_file(file)?;
    Ok(round.figures)
}

pub(crate) fn compare(baseline: &Path, plan: &Plan) -> Outcome<Report> {
    let programs = [baseline, &std::env::current_exe()?];
    let mut builds = [Vec::<Figure>::new(), Vec::new()];
    for number in 0..plan.rounds {
        for build in [number % 2, 1 - number % 2] {
            for figure in round(programs[build])? {
                match builds[build].iter_mut().find(|known| known.is(&figure)) {
                    Some(known) => known.append(figure),
                    None => builds[build].push(figure),
                }
            }
        }
    }
    let [before, now] = builds;
    let mut report = Report::default();
    for figure in now {
        report.add(match before.iter().find(|other| other.is(&figure)) {
            Some(other) => figure.against("baseline", &other.values),
            None => figure,
        });
    }
    Ok(report)
}
