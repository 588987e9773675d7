//! Renders the progress of replays, each as a bar with its rate and its remaining time.

use std::time::Duration;

use maud::{Markup, html};

use super::buttons::button;
use crate::{
    admin::{Action, Replay, ReplayState},
    dashboard::{
        auth::Authenticated,
        text::{ago, number, rough},
    },
};

/// The time for which the pages show a replay after it has finished.
const SHOWN_WHEN_DONE: Duration = Duration::from_mins(10);
/// The time for which the pages show a replay after it was stopped before its end.
const SHOWN_WHEN_STOPPED: Duration = Duration::from_hours(24);
/// The idle time after which a running replay is shown as making no progress, for example because no process runs it.
const STALLED_AFTER: Duration = Duration::from_secs(45);

pub(in crate::dashboard) fn recent(user: &Authenticated, replays: &[Replay]) -> Markup {
    let is_recent = |replay: &&Replay| match replay.state {
        ReplayState::Running => true,
        ReplayState::Stopped(_) => replay.idle < SHOWN_WHEN_STOPPED,
        _ => replay.idle < SHOWN_WHEN_DONE,
    };
    html! { @for replay in replays.iter().filter(is_recent) { (progress(user, replay)) } }
}

pub(in crate::dashboard) fn progress(user: &Authenticated, replay: &Replay) -> Markup {
    let percent = replay.position() * 100 / replay.planned.max(1);
    let done = format!(
        "{} of {} replayed",
        number(replay.replayed),
        number(replay.planned)
    );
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
                (done) @if replay.skipped > 0 { ", " (number(replay.skipped)) " not found" } ". "
                @match &replay.state {
                    ReplayState::Running => (pace(replay)),
                    ReplayState::Stopped(reason) => { i.mark.stuck {} " Stopped: " (reason) }
                    _ => "Done.",
                }
            }
            @if replay.state == ReplayState::Running {
                (button(user, &Action::StopReplay(replay.id), "Stop the replay"))
            }
        }
    }
}

/// Describes the rate that a running replay has reached so far, and estimates the remaining time from that rate.
fn pace(replay: &Replay) -> String {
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
