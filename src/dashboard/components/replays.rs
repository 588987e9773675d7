//! Renders the progress of replays, each as a bar with its rate and its remaining time.

use std::time::Duration;

use maud::{Html, html};

use super::buttons::button;
use crate::{
    admin::{Action, Replay, ReplayState},
    dashboard::{
        auth::Authenticated,
        text::{ago, counted, number, rough},
    },
};

/// The time for which the pages show a replay after it has finished.
const SHOWN_WHEN_DONE: Duration = Duration::from_mins(10);
/// The time for which the pages show a replay that has left dead letters.
const SHOWN_WITH_DEAD_LETTERS: Duration = Duration::from_hours(24);
/// The idle time after which a running replay is shown as making no progress, for example because no process runs it.
const STALLED_AFTER: Duration = Duration::from_secs(45);

pub(in crate::dashboard) fn recent(user: &Authenticated, replays: &[Replay]) -> Html {
    let is_recent = |replay: &&Replay| match replay.state {
        ReplayState::Running => true,
        _ if replay.dead > 0 => replay.idle < SHOWN_WITH_DEAD_LETTERS,
        ReplayState::Done if replay.failed == 0 => replay.idle < SHOWN_WHEN_DONE,
        // Operators have replayed or discarded the letters that the replay had left.
        _ => false,
    };
    html! { @for replay in replays.iter().filter(is_recent) { (progress(user, replay)) } }
}

pub(in crate::dashboard) fn progress(user: &Authenticated, replay: &Replay) -> Html {
    let succeeded = replay
        .position()
        .saturating_sub(replay.failed + replay.unfinished);
    let percent = succeeded * 100 / replay.planned.max(1);
    let done = replay.describe();
    html! {
        section.job id={ "replay-" (replay.id) } {
            h2 {
                a href=(user.urls.with("/replay", &[("id", &replay.id.to_string())])) { "Replay of " (replay.subject) }
                br;
                small.soft { "started by " (replay.operator) " " (ago(replay.started_at)) }
            }
            svg.bar role="img" aria-label=(done) width="100%" height="10" {
                rect.left width="100%" height="10" {}
                rect.done width={ (percent) "%" } height="10" {}
            }
            p {
                (done) ". "
                @match &replay.state {
                    ReplayState::Running => (pace(replay)),
                    ReplayState::Stopped(reason) => { "Stopped: " (reason) ". " }
                    _ if replay.failed == 0 => "Done.",
                    _ => {}
                }
                @if replay.state != ReplayState::Running && replay.dead > 0 {
                    i.mark.dead {} " It has left " (counted(replay.dead, "dead letter")) "."
                }
            }
            @match replay.state {
                ReplayState::Running if replay.position() < replay.planned => {
                    (button(user, &Action::StopReplay(replay.id), "Stop the replay"))
                }
                ReplayState::Stopped(_) if replay.dead > 0 => (button(user, &replay.resume(), "Resume the replay")),
                ReplayState::Done if replay.dead > 0 => (button(user, &replay.resume(), "Replay them again")),
                _ => {}
            }
        }
    }
}

/// Describes the rate that a running replay has reached so far, and estimates the remaining time from that rate.
fn pace(replay: &Replay) -> String {
    if replay.position() >= replay.planned {
        return "It waits for these results.".to_owned();
    }
    if replay.idle > STALLED_AFTER {
        return format!("No progress for {}.", rough(replay.idle));
    }
    if replay.position() == 0 {
        return "It is starting.".to_owned();
    }
    let seconds = replay
        .started_at
        .elapsed()
        .unwrap_or_default()
        .as_secs()
        .max(1);
    let left = replay.planned.saturating_sub(replay.position());
    let time_left = Duration::from_secs(left * seconds / replay.position());
    format!(
        "{} per minute since its start, about {} to go.",
        number(replay.position() * 60 / seconds),
        rough(time_left)
    )
}
