//! The progress of replays.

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

/// How long an ended replay stays on the pages.
const SHOWN_WHEN_DONE: Duration = Duration::from_mins(10);
const SHOWN_WHEN_STOPPED: Duration = Duration::from_hours(24);
/// A running replay that is idle for longer has no process.
const STALLED: Duration = Duration::from_secs(45);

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
            @if replay.state == ReplayState::Running { (button(user, &Action::StopReplay(replay.id), "Stop the replay")) }
        }
    }
}

/// The measured rate, not the allowed one.
fn pace(replay: &Replay) -> String {
    let seconds = replay
        .started_at
        .elapsed()
        .unwrap_or_default()
        .as_secs()
        .max(1);
    let left = replay.planned.saturating_sub(replay.position());
    match (left * seconds).checked_div(replay.position()) {
        _ if replay.idle > STALLED => format!("No progress for {}.", rough(replay.idle)),
        Some(time) => format!(
            "{} per minute since its start, about {} to go.",
            number(replay.position() * 60 / seconds),
            rough(Duration::from_secs(time))
        ),
        _ => "It is starting.".to_owned(),
    }
}
